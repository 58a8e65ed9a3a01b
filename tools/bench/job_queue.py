"""A job queue in PL/pgSQL, for zones.py. Like the common libraries, it serializes producers with an
advisory lock, wakes consumers with NOTIFY, and claims jobs with SKIP LOCKED.
"""

from helpdesk import connect

SCHEMA = """
create table queues (queue int primary key, waiting int not null default 0);
create table jobs (id bigserial primary key, queue int references queues, key text, payload jsonb, attempts int default 0, worker int);
create index on jobs (queue, id) where worker is null; create index on jobs (queue, key);
create index on jobs (queue, id) where worker is not null;
create table archive (id bigint primary key, payload jsonb, attempts int);
insert into queues select generate_series(1, 60), 200;
insert into jobs (queue, key, payload) select queue, n, '{}' from generate_series(1, 200) n, queues order by n, queue;
analyze;
create function add_job(q int, k text) returns bool language plpgsql as $$ begin
  perform pg_advisory_xact_lock(q);
  if exists (select from jobs where queue = q and key = k) then return false; end if;
  insert into jobs (queue, key, payload) values (q, k, jsonb_build_object('to', k));
  update queues set waiting = waiting + 1 where queue = q;
  perform pg_notify('jobs', q::text); return true; end $$;
create function claim_jobs(q int, w int) returns setof text language plpgsql as $$ declare j record; begin
  for j in select id, key from jobs where queue = q and worker is null order by id limit 5 for update skip locked loop
    update jobs set worker = w, attempts = attempts + 1 where id = j.id;
    update queues set waiting = waiting - 1 where queue = q;
    return next j.key;
  end loop; end $$;
create function complete_job(q int) returns text language plpgsql as $$ declare j jobs; begin
  delete from jobs where id = (select min(id) from jobs where queue = q and worker is not null) returning * into j;
  if found then insert into archive values (j.id, j.payload, j.attempts); end if;
  return j.key; end $$"""
REQUESTS = {
    "add a job": ["select add_job(%(o)s, %(mail)s)"],
    "add a job in a transaction": ["begin", "select add_job(%(o)s, 'again ' || %(mail)s)", "commit"],
    "claim 5 jobs": ["select * from claim_jobs(%(o)s, %(p)s)"],
    "complete a job": ["select complete_job(%(o)s)"],
}


def load(port):
    with connect(port) as conn:
        conn.execute(SCHEMA)
