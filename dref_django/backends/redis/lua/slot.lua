-- Returns the keys of the slot ARGV[1] that begin with ARGV[2], or nil if the slot has ARGV[3] keys or more.
if redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[1]) >= tonumber(ARGV[3]) then
  return nil
end
local start, found = ARGV[2], {}
for _, key in ipairs(redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[1], ARGV[3])) do
  if string.find(key, start, 1, true) == 1 then
    found[#found + 1] = key
  end
end
return found
