"""What the alerts and `qute doctor` have to report in each incident, and what they may report.

A signal is the name of an alert with its group and topic, or `doctor` with a check and its subject. The texts here match
the beginnings of signals.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from samples import Samples

# So long after an incident, its signals may last.
GRACE_S = 45


@dataclass(frozen=True)
class Incident:
    required: tuple[str, ...] = ()
    allowed: tuple[str, ...] = ()


# Groups that nobody reads for weeks have lag, as the manual says.
ALWAYS_ALLOWED = ("QuteGroupStopped idle-", "QuteGroupLagging idle-")
BROKER_AWAY = (
    *("QuteBrokerDead", "QuteTargetDown", "QutePartitionsUnderReplicated"),
    *(f"doctor {it}" for it in ("bootstrap", "broker", "readiness", "partitions", "placement", "replicas")),
    # These say that a leader has not answered.
    *(
        f"doctor {it}"
        for it in ("dead-letters all", "group all", "retention all", "task all", "task lag/all", "transaction all")
    ),
)
INCIDENTS = {
    # The groups that retention waits for do not exist until their programs have run.
    "the programs start": Incident(allowed=("doctor retention", "doctor queue", "doctor task", "doctor compaction")),
    "a broker restarts": Incident(allowed=BROKER_AWAY),
    "a disk is replaced": Incident(
        ("QuteBrokerDead", "QutePartitionsUnderReplicated", "doctor broker"),
        # While 300 replicas are filled on two shared cores, a round of the archive can exceed its 30 s. No alert may fire.
        (*BROKER_AWAY, "QuteBrokerNotReady", "doctor task archive/"),
    ),
    "certificates near their end": Incident(
        ("QuteCertificateExpiring", "QuteCredentialExpiring", "doctor certificate"),
        # The agents restart, and the archive's first round reads the state of 300 partitions.
        ("QuteTargetDown", "doctor service", "doctor task archive/"),
    ),
    "both agents are down": Incident(
        ("QuteTaskLate", "QuteCompactionLate", "QuteTargetDown", "doctor task"),
        ("QuteLagUnknown", "QuteArchiveBehind", "doctor retention", "doctor compaction"),
    ),
    "jobs fail for good": Incident(("QuteDeadLettersWaiting tasks-dead", "doctor dead-letters tasks-dead")),
    "programs crash": Incident(allowed=("doctor queue", "doctor task relay/")),
}


def findings(samples: Samples) -> Iterator[str]:
    incidents = samples.entries["incident"]
    reports = [(it["time"], *signal) for it in samples.entries["signals"] for signal in it["signals"].items()]
    for incident in incidents:
        seen = [signal for time, signal, _ in reports if incident["began"] <= time <= incident["time"]]
        for required in INCIDENTS[incident["name"]].required:
            if not any(it.startswith(required) for it in seen):
                yield f"week {samples.week(incident['began']):.1f}: {incident['name']}, and `{required}` is silent"
    unexpected: dict[str, list[tuple[float, str]]] = {}
    for time, signal, message in reports:
        current = [INCIDENTS[it["name"]] for it in incidents if it["began"] <= time <= it["time"] + GRACE_S]
        if not signal.startswith((*ALWAYS_ALLOWED, *(name for it in current for name in it.required + it.allowed))):
            unexpected.setdefault(signal, []).append((samples.week(time), message))
    for signal, times in unexpected.items():
        weeks = f"in {len(times)} samples of weeks {times[0][0]:.1f} to {times[-1][0]:.1f}"
        yield f"`{signal}` is reported without a cause, {weeks}: {times[0][1]}"
