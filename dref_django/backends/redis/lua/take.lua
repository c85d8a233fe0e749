-- Applies one Take, by the rule in core/store/sliding_window.py. Its entry is a hash as in entries.lua.
--
-- KEYS: the entry. ARGV: `now` or "" for the server's clock; a letter and the name; the cost; period (milliseconds) and
-- limit of each window; two more that only the other scripts use.
--
-- Anybody may cause new keys, so they enter no index and expire with their deadline.
local SLICES, RETENTION = 16, 3600000000
local key, cost = KEYS[1], tonumber(ARGV[4])

local now = tonumber(ARGV[1])
if not now then
  local clock = redis.call('TIME')
  now = clock[1] * 1000000 + clock[2]
end

local function text(number)
  return string.format('%.0f', number)
end

-- The triples that have not ended, each with its text; nil if a Take did not write the data.
local function read_tallies(data)
  if not string.find(data, '^%[[%d,]+%]$') then
    return nil
  end
  local tallies, size = {}, 1
  for triple, period, ends, taken in string.gmatch(data, '(([1-9]%d*),([1-9]%d*),([1-9]%d*))[,%]]') do
    if #period > 12 or #ends > 13 or #taken > 15 then
      return nil
    end
    size, ends = size + #triple + 1, tonumber(ends)
    if ends * 1000 > now then
      tallies[#tallies + 1] = { period = tonumber(period), ends = ends, taken = tonumber(taken), text = triple }
    end
  end
  return size == #data and tallies or nil
end

local function slice_of(period, ends)
  return math.floor(ends * SLICES / period)
end

local function counted(tallies, period)
  local kept, taken, ends = {}, cost, math.floor(now / 1000) + period + 1
  local newest = slice_of(period, ends)
  for _, tally in ipairs(tallies) do
    if tally.period == period and slice_of(period, tally.ends) >= newest then
      taken = taken + tally.taken
    else
      kept[#kept + 1] = tally
    end
  end
  kept[#kept + 1] = { period = period, ends = ends, taken = taken, text = string.format('%d,%d,%d', period, ends, taken) }
  return kept
end

local version, int, data, deadline, gone = unpack(redis.call('HMGET', key, 'v', 'i', 'b', 'd', 'g'))
local ended = tonumber(gone or deadline)
local is_live = version and not gone and (not ended or ended > now)
local tallies = {}
if is_live then
  tallies = data and read_tallies(data)
  if not tallies then
    local line = '3 ' .. version .. ' ' .. (ended and text(ended - now) or '-') .. ' 1 ' -- WRONG_KIND
    return int and line .. 'i' .. int or { line .. 'b', data or '' }
  end
end

local remaining, wait = math.huge, 0
for at = 5, #ARGV - 2, 2 do
  local period, room, is_full = tonumber(ARGV[at]), tonumber(ARGV[at + 1]), false
  for place = #tallies, 1, -1 do
    local tally = tallies[place]
    if tally.period == period then
      room = room - tally.taken
      if room < cost and not is_full then
        is_full, wait = true, math.max(wait, tally.ends * 1000 - now)
      end
    end
  end
  remaining = math.min(remaining, math.max(room, 0))
end
if remaining < cost then
  return '2 0 ' .. text(wait) .. ' 0 i' .. text(remaining) -- OVERFLOW
end

for at = 5, #ARGV - 2, 2 do
  tallies = counted(tallies, tonumber(ARGV[at]))
end
local texts, last = {}, 0
for place, tally in ipairs(tallies) do
  texts[place] = tally.text
  last = math.max(last, math.ceil((slice_of(tally.period, tally.ends) + 1) * tally.period / SLICES))
end

local base = (version or 0) + ((version and not gone and not is_live) and 1 or 0)
redis.call(
  'HSET', key, 'v', text(math.max(base + 1, now)), 'b', '[' .. table.concat(texts, ',') .. ']', 'd', text(last * 1000)
)
if version and not is_live then
  redis.call('HDEL', key, 'i', 'g')
  if ended + RETENTION <= now then
    redis.call('HDEL', key, 'n', 'r0', 'r1', 'r2', 'r3', 'r4', 'r5', 'r6', 'r7')
  end
end
if ARGV[1] ~= '' then -- a test's clock may stand still while the server's goes on
  redis.call('PEXPIRE', key, text(last - math.floor(now / 1000) + RETENTION / 1000))
elseif not is_live or ended ~= last * 1000 then
  redis.call('PEXPIREAT', key, text(last))
end
return '0 0 - 0 i' .. text(remaining - cost)
