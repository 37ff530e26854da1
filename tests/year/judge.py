"""Judges and plots a run from its files alone."""

import re
from collections.abc import Iterator
from pathlib import Path
from statistics import quantiles

import signals
from panels import PANELS
from plot import plot
from samples import Samples, Series
from totals import Totals

# In a shorter year, retention and the caches have not reached their steady states by the last quarter.
GROWTH_WEEKS_MIN = 24


def floors(series: Series, start: float, end: float) -> list[float]:
    """The lower quartile in each third of that time. Bursts and the teeth of a saw do not move it."""
    third = (end - start) / 3
    thirds = [[value for week, value in series if 0 <= week - start - it * third < third] for it in range(3)]
    return [quantiles(it, method="inclusive")[0] for it in thirds] if min(map(len, thirds)) > 1 else []


def growth(samples: Samples) -> Iterator[str]:
    weeks = samples.week(samples.ended)
    if weeks < GROWTH_WEEKS_MIN:
        print(f"growth is not judged in less than {GROWTH_WEEKS_MIN} weeks")
        return
    for name, panel in PANELS.items():
        if not samples.panels[name]:
            yield f"{panel.title}: nothing was measured"
        for label, series in samples.panels[name].items():
            if panel.allowance is None or label in panel.exempt:
                continue
            if levels := floors(series, weeks * 3 / 4, weeks):
                first, middle, last = levels
                if first < middle < last and last - first > max(panel.allowance, panel.share * first):
                    yield f"{panel.title}: {label} grows in the last quarter: {first:.1f}, {middle:.1f}, {last:.1f}"


def retention(samples: Samples) -> Iterator[str]:
    for topic, series in samples.panels["overdue"].items():
        weeks, partitions = zip(*series, strict=True)
        when = f"in weeks {weeks[0]:.1f} to {weeks[-1]:.1f}"
        yield f"records outlive retention in up to {max(partitions):.0f} partitions of {topic}, {when}"


def starts(samples: Samples) -> Iterator[str]:
    """Brokers start only in the first half and after the year, so those starts are compared."""
    weeks = samples.week(samples.ended)
    for label in "broker", "killed broker":
        series = samples.panels["start"][label]
        young, old = [it for week, it in series if week < weeks], [it for week, it in series if week >= weeks]
        if young and old and min(old) > 2 * max(young) + 1:
            yield f"a {label} starts in {min(old):.1f} s after the year, and in {max(young):.1f} s in its first half"


def errors_in_logs(samples: Samples) -> Iterator[str]:
    """The level ERROR means that a person has to act, and no incident of the year calls for that in a log."""
    for file in sorted(samples.directory.glob("*/*-*.log")):
        if file.stem.endswith(("-broker", "-agent", "-gateway", "-service")):
            lines = (file.read_text() + file.with_suffix(".out").read_text()).splitlines()
            errors = [it for it in lines if "panicked" in it or re.match(r"(\S+ +)?ERROR |error: ", it)]
            if errors:
                yield f"{file.relative_to(samples.directory)} has {len(errors)} errors, such as: {errors[0]:.400}"


def judge(directory: Path) -> list[str]:
    samples = Samples(directory)
    totals = Totals(samples)
    samples.panels["p99"].update(totals.p99())
    plot(samples, directory / "year.png")
    for name, series in samples.panels["ending"].items():
        print(f"{name}: {series[0][1]:.0f} s")
    findings = [f"week {samples.week(it['time']):.1f}: {it['text']}" for it in samples.entries["finding"]]
    if "the run is complete" not in samples.marks:
        findings.append("the run was cut short")
    for check in signals.findings, growth, retention, starts, errors_in_logs:
        findings += check(samples)
    return [*findings, *totals.findings()]
