#!lua name=boards
-- The backend's rules, which a node applies to each edit. It also notes who has changed each card last.

local COLUMNS = {todo = true, doing = true, done = true}

local function changes_done(upload)
  for _, change in ipairs(upload.changes) do
    if change.path[1] == 'done' and #change.path > 1 then return true end
  end
  return false
end

-- Returns the id of the card that a change is in. The change's own record may be a log inside the card's description.
local function card_of(change, board)
  local column, index = change.path[1], change.path[2]
  if change.new == nil or change.hidden or not COLUMNS[column] or type(index) ~= 'number' then return nil end
  return cjson.decode(redis.call('JSON.GET', board, '$.' .. column .. '[' .. index .. '].id'))[1]
end

local function note_authors(key, board, upload)
  local authors = cjson.decode(redis.call('JSON.GET', key) or '{}')
  local news = {}
  for _, change in ipairs(upload.changes) do
    local card = card_of(change, board)
    if type(card) == 'string' and authors[card] ~= upload.claims.sub then
      news[card] = upload.claims.sub
    end
  end
  if next(news) then redis.call('JSON.MERGE', key, '$', cjson.encode(news)) end
end

redis.register_function('check_board', function(keys, args)
  local upload = cjson.decode(args[1])
  if upload.claims.role ~= 'manager' then
    if upload.deleted then return 'Only a manager deletes a board.' end
    if changes_done(upload) then return 'Only a manager changes the column Done.' end
  end
  -- The hash tag of the board's key puts this one into its slot.
  local authors = 'authors:' .. keys[1]
  if upload.deleted then
    redis.call('DEL', authors)
  else
    note_authors(authors, keys[1], upload)
  end
end)
