-- Publishes the notice of a change. A cluster passes it on to all nodes.
local function announce(key, name, notice)
  redis.pcall('PUBLISH', ARGV[#ARGV] .. name, notice)
end
