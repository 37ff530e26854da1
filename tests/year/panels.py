"""What is measured over the year, and how much of it may grow in the last quarter."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Panel:
    title: str
    # A rise is a fault if it exceeds both this amount and this share of the level. Without an amount, any rise is fine.
    allowance: float | None
    share: float = 0.03
    # For Prometheus. The labels of a result name its series.
    query: str = ""
    is_logarithmic: bool = False
    # Series that may rise all the same.
    exempt: tuple[str, ...] = ()


def of_kinds(**queries: str) -> str:
    return " or ".join(f'label_replace({query}, "kind", "{kind}", "", "")' for kind, query in queries.items())


GROUP_LOGS = 'qute_partition_size_bytes{topic="__groups"}'
PANELS = {
    "memory": Panel("memory of the servers, MB", 1.5, 0.02),
    "memory of programs": Panel("memory of the programs, MB", 1.5, 0.02),
    "handles": Panel("file handles", 4),
    "threads": Panel("threads", 4),
    "cpu": Panel("CPU, % of a core", 2, 0.3),
    "disk": Panel("other disk use, MB", 2, 0.05),
    # It fills and drops files of 32 MiB, in a cycle that can be longer than a quarter.
    "journal": Panel("journal, MB", 70),
    "files": Panel("files", 20, 0.05),
    # Each log fills up to the same limit, which takes a quiet one years. If the largest stays there, their sum is bounded.
    "group logs": Panel(
        "logs of __groups in a broker, MB",
        1,
        query=of_kinds(all=f"max(sum by (instance) ({GROUP_LOGS})) / 1e6", largest=f"max({GROUP_LOGS}) / 1e6"),
        exempt=("all",),
    ),
    "group state": Panel("state of __groups, kB", 8, 0.1, of_kinds(state="sum(qute_group_state_bytes) / 1e3")),
    "groups": Panel(
        "contents of __groups",
        10,
        0.1,
        of_kinds(
            groups="sum(qute_groups_coordinated)",
            members="sum(qute_group_members)",
            offsets="sum(qute_group_offsets)",
            unfinished="sum(qute_queue_unfinished_records)",
            tasks="sum(qute_tasks)",
        ),
    ),
    # A producer is remembered for a real day.
    "producers": Panel(
        "producers in a broker, kB", None, query=of_kinds(memory="max(qute_producer_state_bytes) / 1e3")
    ),
    "series": Panel("series of metrics", 30, query="sum by (job) (scrape_samples_scraped)"),
    "rows": Panel("rows of qute-postgres", 30),
    "start": Panel("time of a start, s", 1, 0.5, is_logarithmic=True),
    "p99": Panel("p99 of a week's writes, ms", 50, 1, is_logarithmic=True),
}
