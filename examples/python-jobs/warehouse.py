"""Stands for an unreliable service that worker.py calls."""

from collections import Counter

from flask import Flask, request

app = Flask(__name__)
calls: Counter[int] = Counter()


@app.put("/shipments/<int:number>")
def ship(number: int) -> tuple[str, int]:
    """Fails twice for each order."""
    if request.get_data(as_text=True) not in ("tea", "coffee"):
        return "no such item\n", 422
    calls[number] += 1
    return ("busy\n", 503) if calls[number] <= 2 else ("shipped\n", 200)
