-- The five transactions of TPC-C 5.11 (clauses 2.4 to 2.8) for sysbench, without think times.
-- Each statement is one round trip. tpcc.sql has the schema.

local ffi = require("ffi")

ffi.cdef [[
  typedef struct { long seconds, nanoseconds; } tpcc_timespec;
  int clock_gettime(int clock, tpcc_timespec *time);
  int nanosleep(const tpcc_timespec *duration, tpcc_timespec *remaining);
]]

sysbench.cmdline.options = {
  warehouses = {"Ids of all warehouses, separated by commas", "1,2"},
  homes = {"Id of each client's warehouse; by default, a random one per transaction", ""},
  items = {"Number of items", 100000},
  customers = {"Customers per district", 3000},
  interval = {"Seconds between the starts of a client's transactions, or 0 for no pause", 0},
  log_prefix = {"Log transactions in pgbench's format, to this path plus the client's number", ""},
}

local DISTRICTS = 10
local CLOCK_REALTIME = 0
local uniform = sysbench.rand.uniform
-- The state of one client. `start` is the scheduled time of its transaction.
local connection, warehouses, home_warehouse, start, log
local cards = {}

local function run(sql, ...)
  return connection:query(sql:format(...))
end

-- Returns the columns of the first row, or nothing.
local function row(sql, ...)
  local result = run(sql, ...)
  if result and result.nrows > 0 then
    return unpack(result:fetch_row(), 1, result.nfields)
  end
end

-- NURand of clause 2.1.6, with C = 0.
local function skewed(mask, low, high)
  return bit.bor(uniform(0, mask), uniform(low, high)) % (high - low + 1) + low
end

-- Returns another warehouse in `percent` of the calls, otherwise `home`.
local function maybe_remote(home, percent)
  if #warehouses == 1 or uniform(1, 100) > percent then
    return home
  end
  local other = warehouses[uniform(1, #warehouses - 1)]
  return other ~= home and other or warehouses[#warehouses]
end

-- Chooses a customer by number (40 %), or as the middle one of those with some last name.
local function choose_customer(w, d)
  if uniform(1, 100) <= 40 then
    return skewed(1023, 1, sysbench.opt.customers)
  end
  local found = run([[SELECT c_id, c_first, c_middle, c_balance FROM customer
    WHERE c_w_id = %d AND c_d_id = %d AND c_last = 'NAME%d' ORDER BY c_first]],
    w, d, skewed(255, 0, sysbench.opt.customers / 3 - 1))
  local id
  for _ = 1, math.ceil(found.nrows / 2) do
    id = found:fetch_row()[1]
  end
  return id
end

local function new_order(w, d)
  local c = skewed(1023, 1, sysbench.opt.customers)
  local lines, all_local = {}, 1
  for n = 1, uniform(5, 15) do
    lines[n] = {item = skewed(8191, 1, sysbench.opt.items), supplier = maybe_remote(w, 1)}
    if lines[n].supplier ~= w then
      all_local = 0
    end
  end
  -- A common lock order keeps deadlock timeouts out of the measurement.
  table.sort(lines, function(a, b) return a.item < b.item end)
  if uniform(1, 100) == 1 then
    lines[#lines].item = sysbench.opt.items + 1
  end

  run([[SELECT w_tax, c_discount, c_last, c_credit FROM warehouse JOIN customer ON c_w_id = w_id
    WHERE w_id = %d AND c_d_id = %d AND c_id = %d]], w, d, c)
  local o = row([[UPDATE district SET d_next_o_id = d_next_o_id + 1
    WHERE d_w_id = %d AND d_id = %d RETURNING d_next_o_id - 1, d_tax]], w, d)
  run("INSERT INTO orders VALUES (%d, %d, %d, %d, now(), NULL, %d, %d)", w, d, o, c, #lines, all_local)
  run("INSERT INTO new_order VALUES (%d, %d, %d)", w, d, o)
  for n, line in ipairs(lines) do
    local price = row("SELECT i_price, i_name, i_data FROM item WHERE i_id = %d", line.item)
    if not price then
      return "ROLLBACK"
    end
    local quantity = uniform(1, 10)
    local in_stock, info = row([[SELECT s_quantity, s_dist_%02d, s_data FROM stock
      WHERE s_w_id = %d AND s_i_id = %d FOR UPDATE]], d, line.supplier, line.item)
    local left = in_stock - quantity
    run([[UPDATE stock SET s_quantity = %d, s_ytd = s_ytd + %d, s_order_cnt = s_order_cnt + 1,
      s_remote_cnt = s_remote_cnt + %d WHERE s_w_id = %d AND s_i_id = %d]],
      left >= 10 and left or left + 91, quantity, line.supplier == w and 0 or 1, line.supplier, line.item)
    run("INSERT INTO order_line VALUES (%d, %d, %d, %d, %d, %d, NULL, %d, %.2f, '%s')",
      w, d, o, n, line.item, line.supplier, quantity, quantity * price, info)
  end
end

local function payment(w, d)
  local amount = uniform(100, 500000) / 100
  local w_name = row([[UPDATE warehouse SET w_ytd = w_ytd + %.2f WHERE w_id = %d
    RETURNING w_name, w_street_1, w_street_2, w_city, w_state, w_zip]], amount, w)
  local d_name = row([[UPDATE district SET d_ytd = d_ytd + %.2f WHERE d_w_id = %d AND d_id = %d
    RETURNING d_name, d_street_1, d_street_2, d_city, d_state, d_zip]], amount, w, d)
  local c_w = maybe_remote(w, 15)
  local c_d = c_w == w and d or uniform(1, DISTRICTS)
  local c = choose_customer(c_w, c_d)
  local credit = row([[UPDATE customer SET c_balance = c_balance - %.2f,
    c_ytd_payment = c_ytd_payment + %.2f, c_payment_cnt = c_payment_cnt + 1
    WHERE c_w_id = %d AND c_d_id = %d AND c_id = %d
    RETURNING c_credit, c_first, c_middle, c_last, c_street_1, c_street_2, c_city, c_state, c_zip,
    c_phone, c_since, c_credit_lim, c_discount, c_balance]], amount, amount, c_w, c_d, c)
  if credit == "BC" then
    run([[UPDATE customer SET c_data = left('%d %d %d %d %d %.2f ' || c_data, 500)
      WHERE c_w_id = %d AND c_d_id = %d AND c_id = %d]], c, c_d, c_w, d, w, amount, c_w, c_d, c)
  end
  run("INSERT INTO history VALUES (%d, %d, %d, %d, %d, now(), %.2f, '%s    %s')",
    c_w, c_d, c, w, d, amount, w_name, d_name)
end

local function order_status(w, d)
  local c = choose_customer(w, d)
  run([[SELECT c_first, c_middle, c_last, c_balance FROM customer
    WHERE c_w_id = %d AND c_d_id = %d AND c_id = %d]], w, d, c)
  local o = row([[SELECT o_id, o_entry_d, o_carrier_id FROM orders
    WHERE o_w_id = %d AND o_d_id = %d AND o_c_id = %d ORDER BY o_id DESC LIMIT 1]], w, d, c)
  run([[SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM order_line
    WHERE ol_w_id = %d AND ol_d_id = %d AND ol_o_id = %d]], w, d, o)
end

local function delivery(w)
  local carrier = uniform(1, 10)
  for d = 1, DISTRICTS do
    local o = row([[SELECT no_o_id FROM new_order WHERE no_w_id = %d AND no_d_id = %d
      ORDER BY no_o_id LIMIT 1 FOR UPDATE]], w, d)
    if o then
      run("DELETE FROM new_order WHERE no_w_id = %d AND no_d_id = %d AND no_o_id = %d", w, d, o)
      local c = row([[UPDATE orders SET o_carrier_id = %d
        WHERE o_w_id = %d AND o_d_id = %d AND o_id = %d RETURNING o_c_id]], carrier, w, d, o)
      local of_order = ("ol_w_id = %d AND ol_d_id = %d AND ol_o_id = %d"):format(w, d, o)
      run("UPDATE order_line SET ol_delivery_d = now() WHERE %s", of_order)
      local total = row("SELECT sum(ol_amount) FROM order_line WHERE %s", of_order)
      run([[UPDATE customer SET c_balance = c_balance + %s, c_delivery_cnt = c_delivery_cnt + 1
        WHERE c_w_id = %d AND c_d_id = %d AND c_id = %d]], total, w, d, c)
    end
  end
end

local function stock_level(w, d)
  local next_order = row("SELECT d_next_o_id FROM district WHERE d_w_id = %d AND d_id = %d", w, d)
  run([[SELECT count(DISTINCT s_i_id) FROM order_line JOIN stock ON s_i_id = ol_i_id
    WHERE ol_w_id = %d AND ol_d_id = %d AND ol_o_id >= %d AND ol_o_id < %d
    AND s_w_id = %d AND s_quantity < %d]], w, d, next_order - 20, next_order, w, uniform(10, 20))
end

-- The deck of clause 5.2.4.2, which keeps the mix close to that of clause 5.2.3 even in a short run.
local DECK = {order_status, delivery, stock_level}
for _ = 1, 10 do
  table.insert(DECK, new_order)
  table.insert(DECK, payment)
end

local function draw_transaction()
  if #cards == 0 then
    cards = {unpack(DECK)}
  end
  return table.remove(cards, uniform(1, #cards))
end

local function parse_ids(text)
  local ids = {}
  for id in text:gmatch("%d+") do
    ids[#ids + 1] = tonumber(id)
  end
  return ids
end

-- Returns the seconds since 1970.
local function now()
  local time = ffi.new("tpcc_timespec")
  ffi.C.clock_gettime(CLOCK_REALTIME, time)
  return tonumber(time.seconds) + tonumber(time.nanoseconds) / 1e9
end

-- Waits for the client's next transaction. sysbench's --rate takes only whole numbers, and its
-- random arrivals would load the nodes of a cluster unequally during a short run.
local function wait_for_next_start()
  local interval = sysbench.opt.interval
  start = start and start + interval or now() + interval * sysbench.rand.uniform_double()
  local seconds, fraction = math.modf(math.max(0, start - now()))
  ffi.C.nanosleep(ffi.new("tpcc_timespec", seconds, fraction * 1e9), nil)
end

-- Logs the end of a transaction, with its latency in microseconds or the word "failed".
local function log_transaction(is_failed)
  if log then
    local time = now()
    local latency = is_failed and "failed" or ("%d"):format((time - (start or time)) * 1e6)
    local seconds, fraction = math.modf(time)
    log:write(("%d 0 %s 0 %d %d\n"):format(sysbench.tid, latency, seconds, fraction * 1e6))
    log:flush()
  end
end

function thread_init()
  warehouses = parse_ids(sysbench.opt.warehouses)
  home_warehouse = parse_ids(sysbench.opt.homes)[sysbench.tid + 1]
  if sysbench.opt.log_prefix ~= "" then
    log = assert(io.open(sysbench.opt.log_prefix .. "." .. sysbench.tid, "w"))
  end
  connection = sysbench.sql.driver():connect()
  run("SET search_path = tpcc")
end

-- sysbench calls this after a deadlock, a serialization failure or a duplicate key.
function sysbench.hooks.before_restart_event()
  log_transaction(true)
end

function event()
  if sysbench.opt.interval > 0 then
    wait_for_next_start()
  end
  local home = home_warehouse or warehouses[uniform(1, #warehouses)]
  run("BEGIN ISOLATION LEVEL READ COMMITTED")
  run(draw_transaction()(home, uniform(1, DISTRICTS)) or "COMMIT")
  log_transaction(false)
end
