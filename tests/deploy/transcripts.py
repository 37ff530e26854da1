"""The manual's `console` blocks: commands behind `$ `, each with its output. A line `...` stands for any lines."""

import re
import textwrap

# A command goes on after a backslash, and to the end of a function or a here-document.
COMMAND = r"^\$ (.*<< ?'?(\w+)'?\n(?s:.*?)^\2$|.*\{\n(?s:.*?)^ *\}$|(?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)"


def read_transcript(page):
    """Each command of the page, with the lines of its output."""
    blocks = re.findall(r"^ *```console\n(.*?)^ *```", page.read_text(), re.MULTILINE | re.DOTALL)
    steps = [step for block in blocks for step in re.findall(COMMAND, textwrap.dedent(block), re.MULTILINE)]
    return [(command, output.splitlines()) for command, _, output in steps]


def is_shown(shown, stdout, stderr):
    """Whether the shown lines are all of standard output. They may also have any lines of standard error."""
    errors = list(stderr)
    pattern = ""
    for line in shown:
        if line in errors:
            errors.remove(line)
        else:
            pattern += r"(.*\n)*" if line == "..." else re.escape(line) + r"\n"
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in stdout)) is not None
