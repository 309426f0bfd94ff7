"""Runs ten chains of five tasks and ten chords of ten, and checks their results."""

from celery import chain, chord
from celery_jobs import add, total

started = [
    (chain(add.s(at, 1), *(add.s(1) for _ in range(4)))(), chord(add.s(at, number) for number in range(10))(total.s()))
    for at in range(10)
]
for at, (of_chain, of_chord) in enumerate(started):
    assert of_chain.get(timeout=100) == at + 5
    assert of_chord.get(timeout=100) == 10 * at + 45
