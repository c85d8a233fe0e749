-- Applies lease commands independently and in order, as `Lease` in core/store/leases.py defines them.
--
-- KEYS: the lease of each command, in order. ARGV: `now` or "" for the server's clock; for each command its letter, the
-- name, and its fields in the order in which the rules below take them; at the end the sorted index of leases ("" on a
-- cluster) and the prefix of wake-up channels.
--
-- As in entries.lua, no error may follow a write.
--
-- A lease is a hash: o owner; t token; s since; d deadline; m meta; q the queue, msgpack of [[owner, expires], ...].
local now_text = ARGV[1] -- kept as text too, because formatting a number of 16 digits is slow
if now_text == '' then
  local clock = redis.call('TIME')
  now_text = clock[1] .. (#clock[2] == 6 and clock[2] or string.sub('00000' .. clock[2], -6))
end
local now = now_text + 0

-- The fast paths (acquire and release of a lease without waiters) come before all definitions, which alone
-- would take half of their time. They have the same effect as the rules A and L below.
local letter = #KEYS == 1 and ARGV[2]
local is_new = false

-- The times are arguments, because a closure over outer variables would slow down every call.
local function grant(token, since, deadline)
  redis.call('HSET', KEYS[1], 'o', ARGV[4], 't', token, 's', since, 'd', deadline, 'm', ARGV[7], 'q', '')
  redis.call('PEXPIRE', KEYS[1], math.ceil(ARGV[5] / 1000) + 3600000)
  return '0 ' .. token .. ' ' .. ARGV[5] .. ' 0 t'
end

if letter == 'A' or letter == 'L' then
  local key, owner = KEYS[1], ARGV[4]
  local fields = redis.call('HMGET', key, 't', 'd', 'q', 'o')
  local token, deadline = fields[1], tonumber(fields[2])
  if fields[3] ~= '' or owner == '' then
    -- A new lease is granted below, because it needs the index. If somebody waits, the rules decide.
    is_new = letter == 'A' and not token and now > 0
  elseif letter == 'L' then
    if fields[4] == owner and deadline > now and (ARGV[5] == '0' or ARGV[5] == token) and ARGV[6] == '0' then
      -- The key keeps its expiry, which is later than necessary but only serves garbage collection.
      redis.call('HSET', key, 'o', '', 'm', '', 'd', '0')
      return '0 ' .. token .. ' - 1 t'
    end
  elseif deadline > now then
    if fields[4] ~= owner and ARGV[6] == '0' then
      return string.format('5 %s %.0f 0 t', token, deadline - now) -- HELD
    end
  elseif math.max(deadline, token) + 3600000000 > now then -- else it is as if it had never been held
    token = token + 1 > now and string.format('%.0f', token + 1) or now_text
    return grant(token, now_text, now + ARGV[5])
  end
end

-- include common.lua
if is_new then
  local line = grant(now_text, now_text, now + ARGV[5])
  if index ~= '' then
    remember(ARGV[3], '!')
  end
  return line
end

local at = 2

local function take()
  at = at + 1
  return ARGV[at - 1]
end

local function fresh(key, name)
  return { key = key, name = name, owner = '', token = 0, since = 0, deadline = 0, meta = '', queue = {} }
end

local function load(key, name)
  local lease = fresh(key, name)
  local fields = redis.call('HMGET', key, 'o', 't', 's', 'd', 'm', 'q')
  if fields[2] then
    lease.stored = true
    lease.owner, lease.meta = fields[1], fields[5]
    lease.token, lease.since, lease.deadline = tonumber(fields[2]), tonumber(fields[3]), tonumber(fields[4])
    if fields[6] ~= '' then
      lease.queue = cmsgpack.unpack(fields[6])
    end
  end
  return lease
end

-- The loops over a queue call no function, not even ipairs or math.max: that would take half of a busy lock's time.
local function last_use(lease)
  local last, queue = math.max(lease.deadline, lease.token), lease.queue
  for place = 1, #queue do
    if queue[place][2] > last then
      last = queue[place][2]
    end
  end
  return last
end

local function save(lease)
  local queue = #lease.queue > 0 and cmsgpack.pack(lease.queue) or ''
  redis.call('HSET', lease.key, 'o', lease.owner, 't', text(lease.token), 's', text(lease.since),
    'd', text(lease.deadline), 'm', lease.meta, 'q', queue)
  redis.call('PEXPIRE', lease.key, text(math.max(1, math.ceil((last_use(lease) - now) / 1000) + RETENTION_MS)))
  if index ~= '' and not lease.stored then
    remember(lease.name, '!')
  end
end

local function drop_expired(queue)
  for place = #queue, 1, -1 do
    if queue[place][2] <= now then
      table.remove(queue, place)
    end
  end
end

local function place_of(queue, owner)
  for place = 1, #queue do
    if queue[place][1] == owner then
      return place
    end
  end
end

local function wake(name, owner)
  local node = string.match(owner, '^[^/]*')
  redis.pcall('PUBLISH', channel .. node, cmsgpack.pack({ name, owner }))
end

local function wake_next(lease)
  local head = lease.queue[1]
  if head then
    head[2] = math.min(head[2], now + 1000000)
    wake(lease.name, head[1])
  end
end

local function enqueue(lease, owner, wait)
  if wait > 0 then
    lease.queue[place_of(lease.queue, owner) or #lease.queue + 1] = { owner, now + wait }
  end
end

local function granted(lease)
  return header(APPLIED, lease.token, lease.deadline - now, false, 't')
end

local rules = {}

function rules.A(lease)
  local owner, ttl, wait, meta = take(), tonumber(take()), tonumber(take()), take()
  if lease.deadline > now then
    if lease.owner == owner then
      lease.deadline = now + ttl
      return granted(lease)
    end
    enqueue(lease, owner, wait)
    lease.is_unchanged = wait <= 0
    return header(HELD, lease.token, lease.deadline - now, false, 't')
  end
  if #lease.queue == 0 or lease.queue[1][1] == owner then
    table.remove(lease.queue, 1)
    lease.owner, lease.meta = owner, meta
    lease.token = math.max(lease.token + 1, now)
    lease.since, lease.deadline = now, now + ttl
    return granted(lease)
  end
  local head_expires = lease.queue[1][2]
  enqueue(lease, owner, wait)
  wake_next(lease)
  -- A busy lock's last holder often tries again while the lock is still reserved for the next one.
  lease.is_unchanged = wait <= 0 and lease.queue[1][2] == head_expires
  return header(HELD, lease.token, lease.queue[1][2] - now, false, 't')
end

function rules.N(lease)
  local owner, token, ttl = take(), tonumber(take()), tonumber(take())
  if not lease or lease.owner ~= owner or lease.token ~= token or lease.deadline <= now then
    return header(LOST, lease and lease.token or 0, nil, false, 't')
  end
  lease.deadline = now + ttl
  return granted(lease)
end

function rules.L(lease)
  local owner, token, keep = take(), tonumber(take()), tonumber(take())
  if not lease then
    return header(APPLIED, 0, nil, false, 't')
  end
  local queued = place_of(lease.queue, owner)
  if queued then
    table.remove(lease.queue, queued)
  end
  local held = lease.deadline > now and owner ~= '' and lease.owner == owner and (token == 0 or token == lease.token)
  if held then
    lease.owner, lease.meta = '', ''
    lease.deadline = keep > 0 and now + keep or 0
  end
  if (held or queued) and lease.deadline <= now then
    wake_next(lease)
  end
  return header(APPLIED, lease.token, nil, held, 't')
end

function rules.B(lease)
  local token = tonumber(take())
  if not lease then
    return header(APPLIED, 0, nil, false, 't')
  elseif lease.deadline <= now or (token ~= 0 and token ~= lease.token) then
    return header(APPLIED, lease.token, nil, false, 't')
  end
  if lease.owner ~= '' then
    wake(lease.name, lease.owner)
  end
  lease.owner, lease.meta = '', ''
  lease.deadline = 0
  wake_next(lease)
  return header(APPLIED, lease.token, nil, true, 't')
end

local function inspect(lease)
  local held, waiters = lease.deadline > now, {}
  drop_expired(lease.queue)
  for _, waiter in ipairs(lease.queue) do
    waiters[#waiters + 1] = waiter[1]
  end
  if index ~= '' and not lease.stored then
    redis.pcall('ZREM', index, lease.name) -- a server that cannot save must still show its leases
  end
  if not held and #waiters == 0 then
    return header(NOT_FOUND, 0, nil, false, 't')
  end
  return header(APPLIED, lease.token, nil, false, 'l'), cmsgpack.pack({
    lease.name, held and lease.owner or '', text(lease.token), text(lease.since),
    held and text(lease.deadline - now) or '0', held and lease.meta or '', waiters,
  })
end

local function run(letter, key, name)
  local lease = load(key, name)
  if letter == 'I' then
    return inspect(lease)
  end
  if not lease.stored or last_use(lease) + RETENTION <= now then
    if letter ~= 'A' then
      return rules[letter](nil)
    end
    local stored = lease.stored
    lease = fresh(key, name)
    lease.stored = stored
  end
  local waiters = #lease.queue
  drop_expired(lease.queue)
  local head = rules[letter](lease)
  if not lease.is_unchanged or #lease.queue < waiters then -- an expired waiter would return if the clock is set back
    save(lease)
  end
  return head
end

local lines, bodies = {}, {}
for place = 1, #KEYS do
  local command, name = take(), take()
  lines[place], bodies[#bodies + 1] = run(command, KEYS[place], name)
end
return answer(lines, bodies)
