"""A multi-tenant help desk, for zones.py. Its requests use joins, triggers and functions.

`servers` maps "postgres" and "cairn" to lists of ports, over which the requests are spread.
"""

import multiprocessing
import random
import statistics
import sys
import time

import psycopg

ORGS, TICKETS = 60, 400
# Unmeasured requests of each kind per connection. psycopg prepares a statement at its sixth use.
WARM_UP = 10
TABLES = """
create table priorities (id int primary key, label text, hours int);
create table orgs (org int primary key, open_tickets int not null default 0, next_number int not null);
create table people (org int, id int, boss int, email text, primary key (org, id), unique (org, email));
create index on people (org, boss);
create table tickets (org int, id int, author int, priority int, state text not null, title text, fields jsonb,
  replies int not null default 0, touched bigint not null, primary key (org, id));
create index on tickets (org, state, touched); create index on tickets (org, author);
create table replies (org int, id bigserial, ticket int, author int, body text, primary key (org, id));
create index on replies (org, ticket);
create table labels (org int, ticket int, label text, primary key (org, ticket, label));
create table history (org int, id bigserial, ticket int, change jsonb, primary key (org, id));
create table outbox (org int, id bigserial, payload text, primary key (org, id))"""
DATA = f"""
insert into priorities select g, 'p' || g, g * 4 from generate_series(0, 3) g;
insert into orgs select o, 0, {TICKETS + 1} from generate_series(1, {ORGS}) o;
insert into people select o, p, p / 2, 'p' || p || '@example.org' from generate_series(1, {ORGS}) o, generate_series(1, 60) p;
insert into tickets select o, t, 1 + t % 60, t % 4, (array['open', 'waiting', 'closed'])[1 + t % 3], md5(o || '/' || t),
  jsonb_build_object('area', t % 9), 4, t from generate_series(1, {ORGS}) o, generate_series(1, {TICKETS}) t;
insert into replies (org, ticket, author, body) select org, id, 1 + (id + r) % 60, repeat(md5(title || r), 4) from tickets, generate_series(1, 4) r;
insert into labels select org, id, 'l' || (id + l * 5) % 17 from tickets, generate_series(1, 2) l;
insert into outbox (org, payload) select org, 'mail' from tickets where id <= 50;
alter table people add foreign key (org) references orgs;
alter table tickets add foreign key (org, author) references people;
alter table tickets add foreign key (priority) references priorities;
alter table replies add foreign key (org, ticket) references tickets on delete cascade;
alter table replies add foreign key (org, author) references people;
alter table labels add foreign key (org, ticket) references tickets on delete cascade;
analyze"""
ROUTINES = ["""create function count_reply() returns trigger language plpgsql as $$ begin
  update helpdesk.tickets set replies = replies + 1 where org = new.org and id = new.ticket; return null; end $$""",
    """create function note_state() returns trigger language plpgsql as $$ begin
  insert into helpdesk.history (org, ticket, change) values (new.org, new.id, jsonb_build_object('from', old.state, 'to', new.state));
  update helpdesk.orgs set open_tickets = open_tickets + (new.state = 'open')::int - (old.state = 'open')::int where org = new.org; return null; end $$""",
    "create trigger counted after insert on replies for each row execute function helpdesk.count_reply()",
    "create trigger noted after update of state on tickets for each row execute function helpdesk.note_state()",
    """create function open_ticket(o int, mail text) returns int language plpgsql as $$ declare p int; n int; begin
  select id into strict p from helpdesk.people where org = o and email = mail;
  update helpdesk.orgs set next_number = next_number + 1 where org = o returning next_number - 1 into n;
  insert into helpdesk.tickets values (o, n, p, 1, 'open', 'new', '{}', 0, n);
  insert into helpdesk.replies (org, ticket, author, body) values (o, n, p, 'hello');
  insert into helpdesk.outbox (org, payload) values (o, 'mail'); return n; end $$"""]
REQUESTS = {
    "sign in": ["select id, boss from people where org = %(o)s and email = %(mail)s"],
    "inbox page": ["""select t.id, p.email, r.label, (select array_agg(label order by label) from labels l where l.org = %(o)s and l.ticket = t.id)
      from tickets t join people p on (p.org, p.id) = (t.org, t.author) join priorities r on r.id = t.priority
      where t.org = %(o)s and state = 'open' order by touched desc limit 25"""],
    "ticket with replies": ["""select title, (select jsonb_agg(jsonb_build_array(email, body) order by body, email) from replies r
      join people p on (p.org, p.id) = (r.org, r.author) where r.org = %(o)s and r.ticket = t.id) from tickets t where org = %(o)s and id = %(t)s"""],
    "last reply of each": ["""select t.id, r.body from tickets t, lateral (select body from replies r where r.org = %(o)s and r.ticket = t.id
      order by body desc limit 1) r where t.org = %(o)s and t.author = %(p)s order by 1"""],
    "chain of managers": ["""with recursive up as (select id, boss from people where org = %(o)s and id = %(p)s union all
      select p.id, p.boss from people p join up on p.id = up.boss where p.org = %(o)s) select id from up order by 1"""],
    "tenant dashboard": ["""select label, state, count(*) from tickets t join labels l on (l.org, l.ticket) = (t.org, t.id)
      where t.org = %(o)s group by 1, 2 order by 1, 2"""],
    "reply (trigger)": ["insert into replies (org, ticket, author, body) values (%(o)s, %(t)s, %(p)s, 'thanks')"],
    "open (function)": ["select open_ticket(%(o)s, %(mail)s)"],
    "edit (ORM transaction)": ["begin", "select title from tickets where org = %(o)s and id = %(t)s for update",
                               "update tickets set state = 'waiting', author = %(p)s where org = %(o)s and id = %(t)s",
                               "insert into labels values (%(o)s, %(t)s, 'edited') on conflict do nothing",
                               "insert into outbox (org, payload) values (%(o)s, 'mail')", "commit"],
    "close 20 (trigger)": ["update tickets set state = 'closed' where org = %(o)s and id between %(t)s and %(t)s + 19"],
    "take a job": ["""delete from outbox where org = %(o)s and id = (select id from outbox where org = %(o)s order by id limit 1
      for update skip locked) returning payload"""],
    "delete (cascade)": ["delete from tickets where org = %(o)s and id = %(t)s"],
}


def connect(port):
    options = "-c search_path=helpdesk,public"
    return psycopg.connect(host="127.0.0.1", port=port, user="postgres", autocommit=True, options=options)


def load(port, distribute):
    with connect(port) as conn:
        conn.execute("create schema helpdesk")
        conn.execute(TABLES)
        if distribute:
            conn.execute("select create_reference_table('priorities')")
            for table in "orgs people tickets replies labels history outbox".split():
                conn.execute(f"select create_distributed_table('{table}', 'org')")
        for statement in DATA.split(";") + ROUTINES:
            conn.execute(statement)
        if distribute:
            conn.execute("select rebalance_table_shards()")


def draw_values(rng):
    person = rng.randint(1, 60)
    return {"o": rng.randint(1, ORGS), "t": rng.randint(1, TICKETS), "p": person, "mail": f"p{person}@example.org"}


def run_request(conn, statements, values):
    """Returns the seconds that the request took, and its rows or row counts."""
    start = time.monotonic()
    answers = [c.fetchall() if c.description else c.rowcount for c in (conn.execute(s, values) for s in statements)]
    return time.monotonic() - start, answers


def measure_latency(servers, count, requests=REQUESTS):
    """Returns the mean seconds by request and server, without the slowest 5%. The answers must agree."""
    conns, means = {name: [connect(port) for port in ports] for name, ports in servers.items()}, {}
    for request, statements in requests.items():
        rng, turns = random.Random(request), []
        for turn in range(WARM_UP * len(conns["cairn"]) + count):
            values = draw_values(rng)
            times, answers = zip(*(run_request(own[turn % len(own)], statements, values) for own in conns.values()))
            if answers[0] != answers[1]:
                sys.exit(f"{request} with {values}: the answers differ: {answers}")
            turns.append(times)
        means[request] = {name: statistics.mean(sorted(own)[: count - count // 20]) for name, own in zip(servers, zip(*turns[-count:]))}
    return means


def run_client(port, seed, seconds):
    """Returns the latencies of random requests, including their retries, and the number of retries."""
    rng, times, retries = random.Random(seed), [], 0
    with connect(port) as conn:
        end = time.monotonic() + seconds
        while (start := time.monotonic()) < end:
            statements = rng.choice(list(REQUESTS.values()))
            while True:
                try:
                    run_request(conn, statements, draw_values(rng))
                    break
                # A foreign key fails if the ticket has been deleted.
                except (psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected, psycopg.errors.ForeignKeyViolation):
                    conn.rollback()
                    retries += 1
            times.append(time.monotonic() - start)
    return times, retries


def measure_mix(ports, clients, seconds):
    """Returns the requests per second, the 99th percentile of all latencies, and the retries."""
    with multiprocessing.Pool(clients) as pool:
        results = pool.starmap(run_client, [(ports[n % len(ports)], n, seconds) for n in range(clients)], chunksize=1)
    times = sorted(latency for own, _ in results for latency in own)
    return len(times) / seconds, times[len(times) * 99 // 100], sum(retries for _, retries in results)
