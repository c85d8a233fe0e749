-- Finds keys in the slot of a large group by an index, after it has proved that the index lacks none.
--
-- Not every writer keeps the index: programs in other languages do not. So the proof is a count: if all keys in
-- the index exist, and the slot has just as many, then it has no others. That they exist is known without a look at
-- each. No writer removes the key of an entry, or lets it expire within an hour of the write, and the index expires
-- much sooner. So only entries that were near their expiry when they were added can be gone, and any other keys.
-- (The key of a Take expires sooner, but it is alone in its group.)
--
-- KEYS: the index, and a key that is never written: with it, the node refuses the script while the slot moves.
-- ARGV: the slot; what the keys of the group's entries begin with; what the wanted keys begin with; how many keys are
-- few; then any keys to add.
-- Returns keys among which are all wanted ones; 0 if the index lacks keys; nil if it is of no use.
--
-- The index is a sorted set with all scores 0. It has "k" + key for each key, and "d" + due + key for those that may go.
-- Due is the index's own time to live, in 7 digits, from which on the key may be gone. That holds on any node's clock.
local LIFE, MARGIN, ALWAYS = 600000, 1000, 9999999 -- milliseconds
local MOST = 5000 -- keys that one call checks, and that it returns
local index, slot, own, start, few = KEYS[1], ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])

local function keys_in_slot()
  return redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot)
end

if keys_in_slot() < few then
  return redis.call('CLUSTER', 'GETKEYSINSLOT', slot, few)
end
if not string.find(redis.call('INFO', 'stats'), '\nevicted_keys:0\r', 1, true) then -- then any key may be gone
  redis.call('UNLINK', index)
  return nil
end

local life = redis.call('PTTL', index)
if life < 0 then
  if #ARGV == 4 then
    return 0
  end
  life = LIFE
  redis.call('UNLINK', index)
  redis.call('ZADD', index, 0, 'k' .. index)
  redis.call('PEXPIRE', index, life)
end

local function due(milliseconds)
  return string.format('d%07d', milliseconds)
end

for place = 5, #ARGV do
  local key = ARGV[place]
  local left = redis.call('ZSCORE', index, 'k' .. key) and -2 or redis.call('PTTL', key)
  if left ~= -2 then -- it exists, and is new to the index
    if string.sub(key, 1, #own) ~= own then
      redis.call('ZADD', index, 0, 'k' .. key, 0, due(ALWAYS) .. key)
    elseif left >= 0 and left <= life + MARGIN then
      redis.call('ZADD', index, 0, 'k' .. key, 0, due(life + MARGIN - left) .. key)
    else
      redis.call('ZADD', index, 0, 'k' .. key)
    end
  end
end

local doubted = redis.call('ZRANGE', index, '[' .. due(life), '(e', 'BYLEX', 'LIMIT', 0, MOST)
for _, member in ipairs(doubted) do
  local key = string.sub(member, 9)
  if redis.call('EXISTS', key) == 0 then
    redis.call('ZREM', index, member, 'k' .. key)
  end
end
if #doubted == MOST then
  return nil
end

local lacking = keys_in_slot() - redis.call('ZLEXCOUNT', index, '[k', '+')
if lacking < 0 then -- somebody has removed a key by hand
  redis.call('UNLINK', index)
end
if lacking ~= 0 then
  return 0
end

local found = redis.call('ZRANGE', index, '[k' .. start, '(k' .. start .. '\255', 'BYLEX', 'LIMIT', 0, MOST)
for place, member in ipairs(found) do
  found[place] = string.sub(member, 2)
end
return #found < MOST and found or nil
