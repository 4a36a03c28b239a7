"""Runs the parts of a benchmark on one build, or on a baseline and a candidate, and prints a table for each part."""

import argparse
import statistics
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from .bench import release_binary
from .harness import UNAVAILABLE, CheckError, fail

# The results of one trial in one round, by name. A text stands in for a number that does not exist.
Sample = Mapping[str, float | str]
# Measures the binary at this path once.
Trial = Callable[[str], Sample]
# The samples of each trial: one list of rounds for each binary.
Results = dict[str, list[list[Sample]]]
FAILED: Sample = {"error": "not measured"}
LEGEND = """A cell has the median of the rounds, and their maximum. With --baseline, it reads "baseline -> candidate, ratio".
Use an idle machine. No figure fails the benchmark, but a trial that cannot be measured does."""


class Table(NamedTuple):
    caption: str
    trials: dict[str, Trial]
    # How many trials run at the same time.
    jobs: int = 1
    # Whether the trials differ only in size, so that the table also divides the last one by the first.
    shows_growth: bool = False


Part = Callable[[argparse.Namespace], Table]


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def existing_file(text: str) -> str:
    if not Path(text).is_file():
        raise argparse.ArgumentTypeError(f"{text} is not a file")
    return str(Path(text).resolve())


def option_parser(description: str, parts: Iterable[str]) -> argparse.ArgumentParser:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=description, epilog=LEGEND, formatter_class=formatter)
    parser.add_argument("--only", nargs="+", choices=list(parts), metavar="PART", help="default: all parts")
    parser.add_argument("--match", nargs="+", default=[], metavar="TEXT", help="only trials with all of these texts")
    parser.add_argument("--binary", type=existing_file, help="default: QUORATE, or else a release build")
    parser.add_argument("--baseline", type=existing_file, help="another binary to compare it with")
    parser.add_argument("--rounds", type=positive, default=1, help="how often each trial runs")
    parser.add_argument("--sizes", nargs="+", type=positive, metavar="TASKS", help="replaces a part's numbers of tasks")
    return parser


def measure(table: Table, binaries: list[str], rounds: int) -> Results:
    """The binaries change their order in each round, so that a drift of the machine affects both."""

    def run_once(name: str, side: int) -> Sample:
        try:
            sample = table.trials[name](binaries[side])
        except (CheckError, *UNAVAILABLE) as error:
            print(error, file=sys.stderr)
            sample = FAILED
        print(f"  {binaries[side]}: {name}: {'; '.join(map(render, sample.values()))}", file=sys.stderr)
        return sample

    sides = range(len(binaries))
    plan = [(name, side) for name in table.trials for n in range(rounds) for side in sides[:: -1 if n % 2 else 1]]
    results: Results = {name: [[] for _ in sides] for name in table.trials}
    with ThreadPoolExecutor(table.jobs) as pool:
        # Only in the main thread does Ctrl-C interrupt a trial.
        samples = (pool.map if table.jobs > 1 else map)(run_once, *zip(*plan, strict=True))
        for (name, side), sample in zip(plan, samples, strict=True):
            results[name][side].append(sample)
    return results


def growth(small: Sample, large: Sample) -> Sample:
    names = [name for name in small if name in large and small is not FAILED and small[name]]
    return {name: float(large[name]) / float(small[name]) for name in names}


def render(value: float | str) -> str:
    if isinstance(value, str):
        return value
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def cell(name: str, sides: list[list[Sample]]) -> str:
    texts: list[str] = []
    medians: list[float] = []
    for samples in sides:
        values = [sample[name] for sample in samples if name in sample]
        words = Counter(value for value in values if isinstance(value, str))
        parts = [f"{word} ({count}x)" if samples[1:] else word for word, count in words.items()]
        if numbers := [value for value in values if not isinstance(value, str)]:
            medians.append(statistics.median(numbers))
            parts.insert(0, render(medians[-1]) + (f" (max {render(max(numbers))})" if numbers[1:] else ""))
        texts.append(", ".join(parts) or "-")
    return " -> ".join(texts) + (f", {medians[1] / medians[0]:.2f}x" if medians[1:] and medians[0] else "")


def print_table(table: Table, results: Results) -> None:
    """Prints Markdown. The rows are the trials or their results, whichever there are more of."""
    if table.shows_growth and len(results) > 1:
        first, *_, last = results.values()
        results = results | {"last / first": [list(map(growth, *side)) for side in zip(first, last, strict=True)]}
    names = dict.fromkeys(name for sides in results.values() for side in sides for sample in side for name in sample)
    rows = [["", *names], *([trial, *(cell(name, sides) for name in names)] for trial, sides in results.items())]
    if len(names) > len(table.trials):
        rows = list(map(list, zip(*rows, strict=True)))
    rows.insert(1, ["---"] * len(rows[0]))
    print(f"{table.caption}\n", *(f"| {' | '.join(row)} |" for row in rows), "", sep="\n", flush=True)


def run_parts(parts: Mapping[str, Part], options: argparse.Namespace) -> None:
    tables: dict[str, Table] = {}
    others: list[str] = []
    for part in options.only or parts:
        table = parts[part](options)
        others += table.trials
        if trials := {name: it for name, it in table.trials.items() if all(text in name for text in options.match)}:
            tables[part] = table._replace(caption=f"`{part}`: {table.caption}", trials=trials)
    if not tables:
        fail("\n  ".join(["--match selects none of these trials:", *dict.fromkeys(others)]))
    binaries = [binary for binary in (options.baseline, options.binary or release_binary()) if binary]
    print(f"{' -> '.join(binaries)}; rounds: {options.rounds}\n", flush=True)
    failed = 0
    for table in tables.values():
        results = measure(table, binaries, options.rounds)
        print_table(table, results)
        failed += sum(side.count(FAILED) for sides in results.values() for side in sides)
    if failed:
        fail(f"trials that could not be measured: {failed}")
