"""The manual's blocks, other than Rust (`examples/src/lib.rs`), Python (`client/python/tests`), pictures and transcripts."""

import re
import textwrap

from hosts import ROOT


def read_blocks():
    """By `PAGE#HEADING`."""
    found = {}
    for page in [*ROOT.glob("*.md"), *ROOT.glob("docs/*.md")]:
        for part in re.finditer(r"^#+ ([^\n]*)|^ *```(\S*)\n(.*?)^ *```", page.read_text(), re.MULTILINE | re.DOTALL):
            if part[1]:
                heading = part[1]
            elif not part[2].startswith(("rust", "text", "console")) and (page.stem, part[2]) != ("PYTHON", "python"):
                found.setdefault(f"{page.stem}#{heading}", []).append(textwrap.dedent(part[3]))
    return found


BLOCKS = read_blocks()
