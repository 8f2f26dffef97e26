-- Sets up every interpreter. Command errors are tables with `err`, as in Redis 7. A script that is over its time limit
-- cannot catch that error.
local check_time, seek, expand, flatten, rep, text_of, out_of_memory, most, clock = ...
-- The table behind each read-only one.
local hidden = {}
local READ_ONLY = 'Attempt to modify a readonly table'
local pcall_, error_, type_, unpack_, select_ = pcall, error, type, unpack, select
local tonumber_, tostring_ = tonumber, tostring
local depth = 0
local function finish(...)
    check_time()
    return ...
end
local function pack(...) return {...}, select_('#', ...) end
local gsub = string.gsub
-- Converts a caught error to a string, without any line number of this prelude.
local function plain(why)
    if why == 'not enough memory' then out_of_memory() end
    if type_(why) == 'string' then return (gsub(why, '^%(server%):%d+: ', '')) end
    if type_(why) == 'table' and type_(why.err) == 'string' then return why.err end
    if type_(why) == 'userdata' then return text_of(why) end
    return why
end
-- Lua's own pcall puts its status before all the results, and the stack may have no room for it.
local function protected(convert, what, ...)
    if depth >= 100 then error_('pcall is nested more than 100 deep', 0) end
    depth = depth + 1
    local given, count = pack(...)
    local ok, why = pcall_(function() given, count = pack(what(unpack_(given, 1, count))) end)
    depth = depth - 1
    if ok then return finish(true, unpack_(given, 1, count)) end
    return finish(false, convert(why))
end
function pcall(...) return protected(plain, ...) end
-- A handler gets a table as it was raised.
local function as_raised(why) return type_(why) == 'table' and why or plain(why) end
function xpcall(what, handle)
    local function handled(ok, ...)
        if ok then return true, ... end
        return false, (handle((...)))
    end
    return handled(protected(as_raised, what))
end
function unpack(list, from, to)
    if from == nil and to == nil and type_(list) == 'table' and #list < most then return unpack_(list) end
    from, to = flatten(list, from, to)
    return unpack_(list, from, to)
end
-- Patterns: `seek` returns the start and end of a match, and its captures.
local byte, concat, sub = string.byte, table.concat, string.sub
local function captured(text, first, last, ...)
    if not first then return nil end
    if select_('#', ...) == 0 then return sub(text, first, last) end
    return ...
end
function string.find(text, pattern, from, is_plain)
    return seek(text, pattern, from, true, is_plain and true or false)
end
function string.match(text, pattern, from) return captured(text, seek(text, pattern, from, true)) end
function string.gmatch(text, pattern)
    local from = 1
    local function go_on(first, last, ...)
        if first then from = last < first and first + 1 or last + 1 end
        return captured(text, first, last, ...)
    end
    return function() return go_on(seek(text, pattern, from)) end
end
string.gfind = string.gmatch
local function replaced(by, whole, ...)
    local new
    if type_(by) == 'function' then new = by(...)
    elseif type_(by) == 'table' then new = by[...]
    else return expand(by, whole, ...) end
    if not new then return whole end
    if type_(new) == 'string' or type_(new) == 'number' then return new end
    error_('invalid replacement value (a ' .. type_(new) .. ')', 0)
end
function string.gsub(text, pattern, by, limit)
    if not ({string = 1, number = 1, table = 1, ['function'] = 1})[type_(by)] then
        error_('bad argument #3 to \'gsub\' (string/function/table expected)', 0)
    end
    local is_anchored, limit = byte(pattern) == 94, limit and tonumber_(limit)
    local from, count, pieces, joined = 1, 0, {}, {}
    local function go_on(first, last, ...)
        if not first then return false end
        count = count + 1
        pieces[#pieces + 1] = sub(text, from, first - 1)
        pieces[#pieces + 1] = replaced(by, sub(text, first, last), captured(text, first, last, ...))
        from = last + 1
        if last < first then
            pieces[#pieces + 1] = sub(text, first, first)
            from = first + 1
        end
        if #pieces > 1000 then joined[#joined + 1], pieces = concat(pieces), {} end
        return not is_anchored
    end
    while (not limit or count + 1 <= limit) and go_on(seek(text, pattern, from, is_anchored)) do end
    joined[#joined + 1] = concat(pieces)
    joined[#joined + 1] = sub(text, from)
    return concat(joined), count
end
-- The clock is checked between instructions, and none run inside a function written in C. These table functions can
-- loop there for minutes: over a negative position, or a sparse table whose length is a billion. Long loops run in Lua.
local SHORT, LONG = 4096, 4194304
local insert, remove, sort, foreach, foreachi = table.insert, table.remove, table.sort, table.foreach, table.foreachi
local rawget_, rawset_, floor, ceil = rawget, rawset, math.floor, math.ceil
-- The position as C would take it, if it is a number.
local function position(at)
    at = tonumber_(at)
    if at and not (at > -2147483648 and at < 2147483648) then error_('position out of bounds', 0) end
    return at and (at < 0 and ceil(at) or floor(at))
end
function table.insert(list, ...)
    if hidden[list] then error_(READ_ONLY, 2) end
    local at = select_('#', ...) == 2 and type_(list) == 'table' and position((...))
    if not at or (at > 0 and #list - at < SHORT) then return insert(list, ...) end
    check_time()
    if at > 0 and #list < LONG then return insert(list, ...) end
    for to = #list + 1, at + 1, -1 do rawset_(list, to, rawget_(list, to - 1)) end
    rawset_(list, at, (select_(2, ...)))
end
function table.remove(list, ...)
    local at = (...) ~= nil and type_(list) == 'table' and position((...))
    if not at or at < 1 or #list - at < SHORT then return remove(list, ...) end
    check_time()
    local last, removed = #list, rawget_(list, at)
    if last < LONG then return remove(list, at) end
    for to = at, last - 1 do rawset_(list, to, rawget_(list, to + 1)) end
    rawset_(list, last, nil)
    return removed
end
-- A callback that is written in C is called through Lua, so that instructions run.
local function through_lua(callback)
    if type_(callback) ~= 'function' then return callback end
    return function(one, other) return (callback(one, other)) end
end
local function less(one, other) return one < other end
function table.sort(list, order) return sort(list, order == nil and less or through_lua(order)) end
function table.foreach(list, visit) return foreach(hidden[list] or list, through_lua(visit)) end
function table.foreachi(list, visit) return foreachi(list, through_lua(visit)) end
string.rep = rep
string.dump = nil
getmetatable('').__metatable = false
-- Limits the arguments of a Rust function: each takes a stack slot, and there are only a few thousand.
local function few(what)
    return function(...)
        if select_('#', ...) > most then error_('too many arguments: the limit is ' .. most, 0) end
        return what(...)
    end
end
-- An error of a limit ends a coroutine as any other, and must end the script too.
local resume, create = coroutine.resume, coroutine.create
local function resumed(ok, ...)
    if ok then return finish(true, ...) end
    return finish(false, plain((...)))
end
function coroutine.resume(...) return resumed(resume(...)) end
local function unwrap(ok, ...)
    if not ok then error_((...), 0) end
    return ...
end
function coroutine.wrap(body)
    local thread = create(body)
    return function(...) return unwrap(resumed(resume(thread, ...))) end
end
-- The collector serves later scripts too, so its settings stay.
local collect = collectgarbage
local COLLECTOR_OPTIONS = {collect = true, count = true, step = true}
function collectgarbage(option, size)
    if option == 'stop' or option == 'restart' then return 0 end
    if option == 'setpause' or option == 'setstepmul' then return 200 end
    if option and not COLLECTOR_OPTIONS[option] then
        error_("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring_(option) .. "')", 2)
    end
    return finish(collect(option or 'collect', size or 0))
end
-- Compiles source text only, because bytecode could escape the sandbox. Returns the function, or nil and the error.
-- The parser takes quadratic time on some sources, so it gets them in pieces, and the clock is checked in between.
local PIECE_BYTES = 1024
local load_ = load
local function compile(text, name)
    if byte(text) == 27 then return nil, 'attempt to load a binary chunk' end
    -- The parser does not protect the name from the collector. The argument does, if it is the very string that C sees.
    local zero = seek(name, '\0', 1, true, true)
    if zero then name = sub(name, 1, zero - 1) end
    local done = 0
    local function next_piece()
        check_time()
        done = done + PIECE_BYTES
        return sub(text, done - PIECE_BYTES + 1, done)
    end
    local chunk, why = load_(next_piece, name)
    return finish(chunk, plain(why))
end
os = {clock = clock}
-- A script's seed lasts only for its run. It gives the numbers of POSIX's lrand48, as in Redis: the state is two halves of 24 bits.
local random, HALF, high, low = math.random, 16777216, nil, nil
local function whole(number, name)
    number = tonumber_(number)
    if not number then error_('bad argument to \'' .. name .. '\' (number expected)', 3) end
    if number - number ~= 0 then return 0 end
    return number < 0 and ceil(number) or floor(number)
end
function math.randomseed(seed)
    seed = whole(seed, 'randomseed') % 4294967296
    high, low = floor(seed / 256), seed % 256 * 65536 + 0x330e
end
function math.random(...)
    -- This also checks the arguments.
    local unseeded, first, last = random(...), ...
    if not high then return unseeded end
    local product = low * 0xece66d + 11
    high, low = (high * 0xece66d + low * 0x5de + floor(product / HALF)) % HALF, product % HALF
    local fraction = (high * 128 + floor(low / 131072)) % 2147483647 / 2147483647
    if not first then return fraction end
    first, last = last and whole(first, 'random') or 1, whole(last or first, 'random')
    return floor(fraction * (last - first + 1)) + first
end
local function reset() depth, high = 0, nil end
return few, {hidden = hidden, read_only_error = READ_ONLY, plain = plain, pack = pack, reset = reset, pcall = pcall_,
    compile = compile, setfenv = setfenv}
