"""PgQueuer: installs and upgrades its schema, and runs jobs with two competing workers."""

import asyncio
import collections
from datetime import timedelta

import asyncpg
from pgqueuer import AsyncpgDriver, PgQueuer, Queries
from pgqueuer.core.completion import CompletionWatcher
from pgqueuer.core.insights import InsightsService
from pgqueuer.errors import RetryRequested

from reference import compare, create_database, rows, run, url


async def work(dsn):
    """Runs 60 jobs. Returns how often each ran, its outcome, and the statistics."""
    runs, ticked, running = collections.Counter(), asyncio.Event(), set()

    async def handle(job):
        runs[job.entrypoint, job.payload] += 1
        if job.payload == b"1" and job.attempts < 2:
            raise RetryRequested(timedelta(milliseconds=50))
        if job.payload == b"2":
            raise ValueError("bad job")

    async def handle_alone(job):
        running.add(job.id)
        await asyncio.sleep(0.01)
        runs["most at once"] = max(runs["most at once"], len(running))
        running.remove(job.id)

    async def tick(schedule):
        ticked.set()

    workers = [PgQueuer.from_asyncpg_connection(await asyncpg.connect(dsn)) for _ in range(2)]
    for worker in workers:
        worker.entrypoint("any")(handle)
        worker.entrypoint("alone", concurrency_limit=1)(handle_alone)
        worker.schedule("tick", "* * * * * */2")(tick)
    tasks = [asyncio.create_task(worker.run(batch_size=5)) for worker in workers]
    driver = AsyncpgDriver(await asyncpg.connect(dsn))
    queries = Queries(driver)
    async with asyncio.timeout(120), CompletionWatcher(driver, queries=queries) as watcher:
        ids = await queries.enqueue(["any"] * 50 + ["alone"] * 10, [b"%d" % i for i in range(60)], [i % 3 for i in range(60)])
        outcomes = await asyncio.gather(*map(watcher.wait_for, ids))
        await ticked.wait()
    for worker in workers:
        worker.shutdown.set()
    await asyncio.gather(*tasks)
    later = [await queries.enqueue("later", None, dedupe_key=key, on_conflict="skip") for key in "aab"]
    await queries.mark_job_as_cancelled(later[0])
    await queries.aggregate_logs()
    insights = InsightsService(queries)
    await insights.overview()
    await insights.entrypoint_stats()
    return [
        *sorted(map(str, runs.items())),
        outcomes,
        [job_id is None for (job_id,) in later],
        await insights.queue_size(),
        [log.status for log in await insights.job_history(ids[1])],
        [(table.table_name, table.persistence) for table in await insights.schema_info()],
    ]


def workflow(port):
    connection, dsn = create_database(port, "queue", ""), url(port, "queue")
    pgq = lambda *arguments: run("pgq", "--pg-dsn", dsn, *arguments)
    yield pgq("install")
    yield pgq("upgrade", "--plan")
    connection.execute("ALTER TABLE pgqueuer DROP attempts, ALTER id TYPE int; DROP INDEX pgqueuer_unique_dedupe_key")
    yield pgq("upgrade", "--plan").replace(str(port), "")
    for command in "upgrade", "upgrade --plan", "autovac", "durability balanced", "verify --expect present":
        yield pgq(*command.split())
    yield rows(connection, "(SELECT relname, reloptions FROM pg_class WHERE relname LIKE 'pgqueuer%')")
    yield from asyncio.run(work(dsn))
    yield rows(connection, "(SELECT entrypoint, priority, status, sum(count) FROM pgqueuer_statistics GROUP BY 1, 2, 3)")
    yield rows(connection, "(SELECT entrypoint, status, dedupe_key FROM pgqueuer)")
    yield pgq("uninstall")
    yield pgq("verify", "--expect", "absent")


compare(workflow)
