"""The tutorial prints what it shows, and the commands that the other pages show exist."""

import re

from hosts import ROOT
from transcripts import is_shown, read_transcript

# What differs from run to run: times, rates, the order and ids of brokers, and whether b1 or b2 wins an election.
VARYING = {
    r"\s+": " ",
    r"^\d{4}-\S+Z ": "TIME ",
    r" in [\d.]+ s: .*MB/s$": " RATE",
    r"^\d+ b(\d) alive 127\.0\.0\.1:770\1$": "BROKER",
    r"^0 b[12] \d+ (\d+ \d+ 100\.0%) b0.*": r"0 SURVIVOR EPOCH \1 REPLICAS",
}


def steady(lines):
    for pattern, replacement in VARYING.items():
        lines = [re.sub(pattern, replacement, line.strip()) for line in lines]
    return lines


def test_tutorial_prints_what_it_shows(boot):
    (host,) = boot("laptop")
    steps = read_transcript(ROOT / "docs/TUTORIAL.md")
    script = "".join(
        f"{{\n{command}\n}} > ../{number}.out 2> ../{number}.log\n" for number, (command, _) in enumerate(steps)
    )
    host.sh(f"mkdir shop; cd shop\n{script}")
    assert len(steps) > 25
    for number, (command, shown) in enumerate(steps):
        stdout, stderr = (host.path(f"{number}.{kind}").read_text().splitlines() for kind in ("out", "log"))
        assert is_shown(steady(shown), steady(stdout), steady(stderr)), "\n".join([command, *stdout, *stderr])
    assert not list(host.path("shop").iterdir())


def test_other_output_is_not_taken_for_the_shown_one():
    assert is_shown(["a", "warning", "...", "d"], ["a", "b", "c", "d"], ["warning", "more"])
    for stdout in ["a"], ["a", "b", "b"], ["b", "a"]:
        assert not is_shown(["a", "b"], stdout, [])
    assert not is_shown(["warning", "warning"], [], ["warning"])


def test_shown_commands_and_flags_exist(boot):
    (host,) = boot("laptop")
    used = {}
    for page in ROOT.glob("docs/*.md"):
        for command, _ in read_transcript(page):
            for program, arguments in re.findall(r"(?<![\w/=-])(qute|qute-broker) ([^|;&\n]*)", command):
                words = re.match(r"([a-z][a-z-]* ?){0,2}(?<!\S)", f"{arguments} ")[0]
                flags = re.findall(r"(?<!\S)--[a-z-]+", arguments.split(" -- ")[0])
                used.setdefault(f"{program} {words}", set()).update(flags)
    assert len(used) > 20
    for command, flags in used.items():
        known = set(re.findall(r"--[a-z-]+", host.sh(f"{command} --help")))
        assert flags <= known, command
