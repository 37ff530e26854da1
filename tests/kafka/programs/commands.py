"""Command lines and settings for what `install` has built."""

from cluster import TARGET, until

BUILT = TARGET / "kafka/programs"
# Runs are short, so a quick start matters more than the peak rate.
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx384m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]


def java(*libraries):
    return ["java", *JVM, "-cp", ":".join([str(BUILT), *(f"{TARGET}/kafka/{it}/*" for it in libraries)])]


def properties(path, settings):
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return path


def while_running(process, what, condition):
    """Like `until`, but fails as soon as the process has ended."""
    until(what, lambda: process.assert_running() or condition())
