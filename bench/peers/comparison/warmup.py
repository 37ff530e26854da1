"""When a JVM has stopped improving. Single runs are too noisy to tell, so the medians of periods are compared."""

import time
from collections.abc import Callable, Sequence
from statistics import median

from .loads import Figure, Load, Result

# New JVMs can improve again after minutes without a gain.
FIRST_PERIODS_MIN = 6
PERIODS_MAX = 20
# So many periods in a row without this gain end the warm-up.
PATIENCE = 2
GAIN = 0.02


def has_stopped_falling(costs: Sequence[float]) -> bool:
    earlier, latest = costs[:-PATIENCE], costs[-PATIENCE:]
    return bool(earlier) and min(latest) > min(earlier) * (1 - GAIN)


def cost(result: Result, name: Figure) -> float:
    figure = result.figure(name)
    assert figure is not None
    return 1 / figure if name == "rate" else figure


def warm(
    run: Callable[[], Result],
    load: Load,
    period_s: float,
    is_first: bool,
    clock: Callable[[], float] = time.monotonic,
) -> str:
    """Repeats `run` until neither the load's figures nor the CPU time improve. Returns how that went, in words."""
    costs: dict[Figure, list[float]] = {name: [] for name in (*load.figures, "cpu")}
    began = clock()
    for period in range(1, PERIODS_MAX + 1):
        end = clock() + period_s
        results = [run()]
        while clock() < end:
            results.append(run())
        for name, medians in costs.items():
            medians.append(median(cost(it, name) for it in results))
        if (period >= FIRST_PERIODS_MIN or not is_first) and all(map(has_stopped_falling, costs.values())):
            return f"stopped improving within {clock() - began:.0f} s"
    return f"**was still improving** after {clock() - began:.0f} s"
