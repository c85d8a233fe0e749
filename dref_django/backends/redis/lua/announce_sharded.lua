-- Publishes the notice of a change in its own shard. It goes to all nodes only if the beacons at this node show a
-- watcher that it has not reached (shard_listener.py). The channels must match keys.py.
local function announce(key, name, notice)
  local channels = ARGV[#ARGV]
  local reached = redis.pcall('SPUBLISH', channels .. key, notice)
  local start = string.sub(channels, 1, -2)
  local beacons = { start .. '!name:' .. name, start .. '!prefix:' }
  for after in string.gmatch(name, '[.:\31]()') do
    beacons[#beacons + 1] = beacons[2] .. string.sub(name, 1, after - 1)
  end
  local counts = redis.pcall('PUBSUB', 'NUMSUB', unpack(beacons))
  local is_wanted = counts.err or type(reached) ~= 'number' or counts[2] > reached
  for place = 4, #counts, 2 do
    is_wanted = is_wanted or counts[place] > 0
  end
  if is_wanted then
    redis.pcall('PUBLISH', channels .. name, notice)
  end
end
