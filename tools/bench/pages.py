#!/usr/bin/env python3
"""Regenerates the pages and charts in docs/benchmarks. Run by `make benchmarks`.

Each step runs one program and stores its results as NAME.json, with the last commit that changes
the server. The binaries must be built from that commit. A page shows the results between the lines
`<!-- begin NAME -->` and `<!-- end -->`; the text around them is written by hand.

A step that fails or exceeds its time limit keeps its previous results and their commit. The other
steps still run, and the exit code is 1. Logs are in target/benchmarks/NAME.
"""

import argparse
import collections
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import bench
import chart
import scaling_chart
from peers import PG_VERSION, progress, ticks
from replicated import server_commit

HERE = pathlib.Path(__file__).resolve().parent
PAGES = HERE.parents[1] / "docs" / "benchmarks"
LOGS = HERE.parents[1] / "target" / "benchmarks"
SECTION = re.compile(r"<!-- begin (\S+) -->\n.*?<!-- end -->", re.DOTALL)

# The time that an interrupted step gets to stop its servers.
GRACE_SECONDS = 30

# A full run appends `options` to the command, and a trial `trial_options`. `report` formats the
# JSON file that the program writes to {out}. Without it, the page gets the program's Markdown file,
# or else the tables that it prints.
Step = collections.namedtuple("Step", "limit_minutes command options trial_options report", defaults=[None])


def bench_step(workload, options="", limit_minutes=30):
    return Step(limit_minutes, "bench.py --cairn {cairn} --out {out} " + workload, options, "--smoke", bench.report)


def zones_step(workload):
    return Step(20, "zones.py --cairn {cairn} --json {out}/results.json " + workload, "--runs 3", "--count 5 --seconds 1")


TPC = "tpc.py --cairn {cairn} --json {out}/results.json"
SIMULATE = "{jepsen} scale --out {out}"
STEPS = {
    "zones-helpdesk": zones_step("helpdesk"),
    "zones-distributed": zones_step("helpdesk --zone all --distribute"),
    "zones-nine": zones_step("helpdesk --zone all --distribute --nodes 9"),
    "zones-mix": zones_step("mix --zone all"),
    "zones-queue": zones_step("queue"),
    "zones-everyday": zones_step("everyday"),
    "zones-everyday-near": zones_step("everyday --zone near"),
    "busy": bench_step("--busy", limit_minutes=120),
    "results": bench_step("", "--seconds 5 --scales 20"),
    "tpcc": bench_step("--tpcc"),
    "everyday": bench_step("--everyday"),
    "everyday-small-cache": bench_step("--everyday small-cache"),
    "everyday-remote": bench_step("--everyday remote"),
    "replicated": bench_step("--nodes 3", "--seconds 3"),
    "tpch": Step(30, f"{TPC} tpch", "--loads 3", "--scale 0.01 --loads 2 --runs 1"),
    "tpcds": Step(15, f"{TPC} tpcds --timeout 4", "--scale 0.2", "--scale 0.01 --only 3 7"),
    "cliffs": Step(15, "cliffs.py --cairn {cairn}", "--seed 3372954570 --max-cliffs 5000", "--smoke"),
    "backup": bench_step("--backup", "--seconds 8 --scale 20"),
    "subscribe": Step(5, "subscribe.py --cairn {cairn}", "--transactions 50000", "--transactions 100 --rows 1000"),
    "publish": Step(5, "publish.py --cairn {cairn}", "--seconds 8", "--seconds 1"),
    "migrate": Step(5, "migrate.py --cairn {cairn}", "", "--scale 1"),
    "vectors": Step(15, "vectors.py --cairn {cairn}", "", "--rows 300 --queries 10"),
    "large-values": Step(5, "large_values.py --cairn {cairn}", "", "--rows 20 --smoke"),
    "spatial": Step(5, "spatial.py --cairn {cairn}", "--seconds 3", "--rows 20000 --seconds 1"),
    "collations": Step(5, "collations.py --cairn {cairn}", "--seconds 2", "--rows 1000 --seconds 1"),
    "overload": Step(15, "overload.py --cairn {cairn} --out {out}", "", "--seconds 4"),
    "failover": Step(15, "failover.py --jepsen {jepsen} --out {out}/nodes", "", "--smoke"),
    "failover-loaded": Step(20, "failover.py --jepsen {jepsen} --out {out}/nodes --loaded", "", "--smoke"),
    "scaling": Step(
        90,
        "scaling.py {cairn} --load 0.3 --json {out}/results.json",
        "--clusters 3 1 3:declared 9:declared --runs 3 --seconds 60 --parallel 2",
        "--clusters 3 --cases update --seconds 1",
        scaling_chart.report,
    ),
    "reports": Step(5, "reports.py {cairn}", "", "--nodes 3 --tenants 10"),
    # The last on real servers, because deleting its files slows the disk.
    "limits": bench_step("--limits", "--seconds 4"),
    "sim-balance-100": Step(45, f"{SIMULATE} balance", "--sizes 100x1000", "--sizes 3x2"),
    "sim-balance": Step(30, f"{SIMULATE} balance", "--sizes 9x30,30x100,30x1000", "--sizes 4x4"),
    "sim-failover": Step(15, f"{SIMULATE} failover", "", "--failover-shards 2"),
    "sim-regions": Step(15, f"{SIMULATE} regions", "", ""),
}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help=f"pages, such as features.md, or steps: {', '.join(STEPS)} (default: all)")
    parser.add_argument("--cairn", type=os.path.abspath, help="path of a release build of cairn")
    parser.add_argument("--jepsen", type=os.path.abspath, help="path of cairn-jepsen")
    parser.add_argument("--render", action="store_true", help="only rewrite the pages from the stored results")
    parser.add_argument("--trial", action="store_true", help="use tiny sizes, and write to target/benchmarks/trial")
    args = parser.parse_args()
    if args.render:
        return render(PAGES)
    names = list(dict.fromkeys(step for name in args.names or STEPS for step in steps_of(name)))
    for program in "cairn", "jepsen":
        if not getattr(args, program) and any(f"{{{program}}}" in STEPS[name].command for name in names):
            parser.error(f"these steps need --{program}")
    args.pages = shutil.copytree(PAGES, LOGS / "trial", dirs_exist_ok=True) if args.trial else PAGES
    args.commit, args.interrupted = server_commit(), False
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: setattr(args, "interrupted", True))
    succeeded = {name: attempt(name, args) for name in names if not is_simulated(name)}
    # Simulations count virtual time, so they can share the machine.
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        succeeded.update(pool.map(lambda name: (name, attempt(name, args)), filter(is_simulated, names)))
    render(args.pages)
    if failed := [name for name in names if not succeeded[name]]:
        sys.exit(f"not regenerated: {' '.join(failed)}")


def steps_of(name):
    """Returns the steps that a name on the command line selects."""
    if name in STEPS:
        return [name]
    page = (PAGES / name).with_suffix(".md")
    return SECTION.findall(page.read_text()) if page.exists() else sys.exit(f"no such page or step: {name}")


def is_simulated(name):
    return STEPS[name].command.startswith(SIMULATE)


def attempt(name, args):
    """Runs a step and stores its results. Returns whether it succeeded."""
    if args.interrupted:
        return False
    begin = time.monotonic()
    try:
        results = measure(name, args)
    except (OSError, ValueError, RuntimeError) as error:
        progress(f"{name}: FAILED: {error}; see {LOGS / name}")
        return False
    (args.pages / f"{name}.json").write_text(json.dumps(results, indent=1) + "\n")
    progress(f"{name}: took {time.monotonic() - begin:.0f} s")
    return True


def measure(name, args):
    """Returns the results of a step and the conditions of its run. Copies its charts to the pages."""
    step, out = STEPS[name], LOGS / name
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    words = f"{step.command} {step.trial_options if args.trial else step.options}".split()
    command = [word.format(cairn=args.cairn, jepsen=args.jepsen, out=out) for word in words]
    # The dirty pages of the previous step would delay the syncs of this one.
    os.sync()
    before = ticks()
    run(command if is_simulated(name) else [sys.executable, "-u", *command], out, step.limit_minutes, args)
    stolen, elapsed = (now - was for now, was in zip(ticks(), before))
    results = next((json.loads(file.read_text()) for file in out.glob("*.json")), {})
    results |= {"commit": args.commit, "cores": os.cpu_count(), "stolen": stolen / elapsed}
    if "{jepsen}" in step.command:
        results["build"] = "release" if pathlib.Path(args.jepsen).parent.name == "release" else "development"
    elif name not in ("overload", "scaling", "reports"):
        results["postgresql"] = PG_VERSION
    if step.report:
        return results
    text = "\n".join(re.findall(r"(?:^\|.*\n)+", (out / "stdout").read_text(), re.MULTILINE))
    for page in out.glob("*.md"):
        text = page.read_text().partition("\n")[2].replace(f"]({page.stem}", f"]({name}")
        for image in out.glob("*.svg"):
            stamp = f'<text x="4" y="14" font-family="sans-serif" font-size="11">{args.commit}</text>\n</svg>'
            (args.pages / image.name.replace(page.stem, name)).write_text(image.read_text().replace("</svg>", stamp))
    if not text:
        raise RuntimeError("no results")
    return results | {"markdown": text.strip().splitlines()}


def run(command, out, limit_minutes, args):
    """Runs a program, and stops the servers that it leaves. Raises RuntimeError unless it succeeds."""
    scratch = pathlib.Path(tempfile.mkdtemp(prefix="cairn-benchmarks-"))
    scratch.chmod(0o755)
    environment = os.environ | {"TMPDIR": str(scratch), "LC_ALL": "C.UTF-8"}
    with open(out / "stdout", "w") as stdout, open(out / "stderr", "w") as stderr:
        process = subprocess.Popen(command, cwd=HERE, env=environment, stdout=stdout, stderr=stderr, start_new_session=True)
    deadline = time.monotonic() + 60 * limit_minutes
    while (code := process.poll()) is None and time.monotonic() < deadline and not args.interrupted:
        time.sleep(0.2)
    for number in signal.SIGINT, signal.SIGKILL:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, number)
            process.wait(GRACE_SECONDS)
    # PostgreSQL leaves the process group.
    for file in list(scratch.rglob("postmaster.pid")):
        with contextlib.suppress(OSError):
            os.kill(int(file.read_text().split()[0]), signal.SIGQUIT)
    shutil.rmtree(scratch, ignore_errors=True)
    if code != 0:
        raise RuntimeError(f"exit code {code}" if code else "interrupted" if args.interrupted else f"exceeded {limit_minutes} minutes")


def render(pages):
    """Rewrites the generated sections and the two summary charts from the stored results."""
    load = lambda name: json.loads((pages / f"{name}.json").read_text())

    def section(match):
        name = match[1]
        text = format_section(name, load(name)) if (pages / f"{name}.json").exists() else "Not measured."
        return f"<!-- begin {name} -->\n\n{text}\n\n<!-- end -->"

    for page in pages.glob("*.md"):
        page.write_text(SECTION.sub(section, page.read_text()))
    for name, lines in [("chart", chart.draw(load)), ("scaling", scaling_chart.draw(load("scaling")))]:
        (pages / f"{name}.svg").write_text("\n".join(lines) + "\n")


def format_section(name, results):
    """Formats the results of a step, followed by the conditions of its run."""
    report = STEPS[name].report
    text = report(results).strip() if report else "\n".join(results["markdown"])
    phrases = {"cores": " on {} cores", "build": " with a {} build", "postgresql": " against PostgreSQL {}", "stolen": ". CPU steal time: {:.0%}"}
    conditions = "".join(phrase.format(results[key]) for key, phrase in phrases.items() if key in results)
    return f"{text}\n\n*Measured at {results['commit']}{'' if is_simulated(name) else conditions}.*"


if __name__ == "__main__":
    main()
