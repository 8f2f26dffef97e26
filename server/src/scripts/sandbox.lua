-- The environment that all scripts of an interpreter share, and the functions that run them. No script can affect the
-- next: it reaches every shared table through a read-only one, and only KEYS and ARGV can be assigned. Only a library
-- keeps its own variables.
local prelude, globals, redis = ...
local hidden, READ_ONLY, plain, pack, reset = prelude.hidden, prelude.read_only_error, prelude.plain, prelude.pack,
    prelude.reset
local pcall, error, type, select, tostring = prelude.pcall, error, type, select, tostring
local next, pairs, rawget, rawset = next, pairs, rawget, rawset
local getmetatable, setmetatable = getmetatable, setmetatable

-- Commands. `dispatch` takes one of these modes, and returns a value, or a text and whether it is an error.
local PLAIN, LISTED, CHECK = 0, 1, 2
-- Each argument of a Rust function takes a stack slot, so more than these go into a table.
local FEW = 64
local dispatch
-- The last error of a command, and the place of its call.
local failed, place
function redis.pcall(...)
    local said, is_error
    if select('#', ...) <= FEW then said, is_error = dispatch(PLAIN, ...) else said, is_error = dispatch(LISTED, pack(...)) end
    if is_error == nil then return said end
    return is_error and {err = said} or {ok = said}
end
function redis.call(...)
    local said, is_error
    if select('#', ...) <= FEW then said, is_error = dispatch(PLAIN, ...) else said, is_error = dispatch(LISTED, pack(...)) end
    if is_error == nil then return said end
    if not is_error then return {ok = said} end
    failed, place = {err = said}, select(2, pcall(error, '', 3))
    error(failed, 0)
end
-- No script runs under a debugger.
function redis.breakpoint() return false end
function redis.debug() end
function redis.acl_check_cmd(...) return (dispatch(CHECK, pack(...))) end

local function refuse() error(READ_ONLY, 2) end
local function read_only(real)
    local proxy = setmetatable({}, {__index = real, __newindex = refuse, __metatable = false})
    hidden[proxy] = real
    return proxy
end
local function not_a_table(name, given)
    error("bad argument #1 to '" .. name .. "' (table expected, got " .. type(given) .. ')', 3)
end
local shared = {redis = read_only(redis)}
shared.server = shared.redis
for name, value in pairs(globals) do
    if value ~= globals then shared[name] = type(value) == 'table' and read_only(value) or value end
end
-- These ignore metatables.
function shared.rawset(list, key, value)
    if hidden[list] then error(READ_ONLY, 2) end
    if type(list) ~= 'table' then not_a_table('rawset', list) end
    return rawset(list, key, value)
end
function shared.rawget(list, key)
    if type(list) ~= 'table' then not_a_table('rawget', list) end
    return rawget(hidden[list] or list, key)
end
function shared.next(list, key)
    if type(list) ~= 'table' then not_a_table('next', list) end
    return next(hidden[list] or list, key)
end
function shared.getmetatable(value)
    if hidden[value] then return nil end
    return getmetatable(value)
end
function shared.pairs(list)
    local real = hidden[list]
    if real then return function(_, key) return next(real, key) end, list, nil end
    if type(list) ~= 'table' then not_a_table('pairs', list) end
    return next, list, nil
end
setmetatable(shared, {__index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end})
local environment = setmetatable({}, {__index = shared, __newindex = refuse, __metatable = false})

shared._G, hidden[environment] = environment, shared
function shared.loadstring(text, name)
    if type(text) ~= 'string' and type(text) ~= 'number' then
        error("bad argument #1 to 'loadstring' (string expected, got " .. type(text) .. ')', 2)
    end
    local chunk, why = prelude.compile(text, name or text)
    if not chunk then return nil, why end
    return prelude.setfenv(chunk, environment)
end
function shared.load(read, name)
    local pieces = {}
    for piece in read do
        if piece == '' then break end
        pieces[#pieces + 1] = piece
    end
    return shared.loadstring(table.concat(pieces), name or '=(load)')
end

local function no_commands() error('a library cannot call commands while it loads', 3) end
-- Runs a library, which passes its functions to `register`.
local function load(library, register)
    local before = dispatch
    redis.register_function, dispatch = register, no_commands
    library()
    redis.register_function, dispatch = nil, before
end
-- The functions of each library that has run, while the interpreter keeps it compiled.
local functions_of = setmetatable({}, {__mode = 'k'})
local function call_function(library, name, keys, others)
    if not functions_of[library] then
        local functions = {}
        load(library, function(first, second)
            if type(first) == 'table' then first, second = rawget(first, 'function_name'), rawget(first, 'callback') end
            functions[first] = second
        end)
        functions_of[library] = functions
    end
    local callback = functions_of[library][name]
    if not callback then error('Function not found', 0) end
    local said, second = callback(keys, others)
    return said, second
end
local function call_script(script) return (script()) end

-- Returns the result of a script or a library's function, or else its error, with its place if a command raised it.
local function run(script, commands, keys, others, name)
    local ok, said, second
    dispatch = commands
    if name then
        ok, said, second = pcall(call_function, script, name, keys, others)
    else
        rawset(environment, 'KEYS', keys)
        rawset(environment, 'ARGV', others)
        ok, said = pcall(call_script, script)
        rawset(environment, 'KEYS', nil)
        rawset(environment, 'ARGV', nil)
    end
    local last_failed = failed
    failed = nil
    reset()
    if ok then return said, nil, nil, second ~= nil end
    redis.register_function = nil
    if type(said) == 'table' and said.err then return nil, tostring(said.err), said == last_failed and place or nil end
    if type(said) == 'table' then return nil, 'ERR the script failed with a table' end
    return nil, 'ERR ' .. tostring(plain(said))
end
return shared.loadstring, run, load
