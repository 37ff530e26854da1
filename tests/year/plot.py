"""Draws all panels of a run into one picture."""

from pathlib import Path

from matplotlib.figure import Figure
from PIL import Image

from panels import PANELS
from samples import Samples

COLUMNS = 4


def plot(samples: Samples, file: Path) -> None:
    rows = -(-len(PANELS) // COLUMNS)
    figure = Figure(figsize=(5 * COLUMNS, 3.2 * rows), layout="constrained")
    figure.suptitle("A year in weeks. Incidents are grey, and the last quarter begins at the dotted line.")
    weeks = samples.week(samples.ended)
    for place, (name, panel) in enumerate(PANELS.items(), 1):
        axes = figure.add_subplot(rows, COLUMNS, place)
        axes.set_title(panel.title, fontsize=10)
        for incident in samples.entries["incident"]:
            axes.axvspan(samples.week(incident["began"]), samples.week(incident["time"]), color="0.92")
        axes.axvline(weeks * 3 / 4, color="0.4", linestyle=":")
        for number, (label, series) in enumerate(sorted(samples.panels[name].items())):
            # The samples after the year show only its last restarts.
            shown = [it for it in series if it[0] <= weeks or name == "start"]
            # There are ten colours.
            style = "." if name == "start" else "-" if number < 10 else "--"
            axes.plot([week for week, _ in shown], [value for _, value in shown], style, label=label, linewidth=1)
        if panel.is_logarithmic:
            axes.set_yscale("log")
        else:
            axes.set_ylim(bottom=0)
        axes.set_xlim(left=0)
        if samples.panels[name]:
            axes.legend(fontsize=7, frameon=False, loc="upper left", bbox_to_anchor=(1, 1))
    figure.savefig(file, dpi=90)
    # The manual has a copy, and a palette makes it a third of the size.
    Image.open(file).convert("RGB").quantize(128, Image.Quantize.FASTOCTREE).save(file, optimize=True)
