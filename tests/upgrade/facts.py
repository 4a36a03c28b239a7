"""The file format of a recorded surface.

A fact is a subject and one item, such as a command and a flag. In a file, subjects begin at the margin, and the indented items belong to all
subjects right above them.
"""

from __future__ import annotations

import textwrap
from collections import defaultdict
from collections.abc import Iterable

Fact = tuple[str, str]


def to_text(facts: Iterable[Fact]) -> str:
    items: dict[str, list[str]] = defaultdict(list)
    for subject, item in sorted(set(facts)):
        items[subject].append(item)
    subjects: dict[str, list[str]] = defaultdict(list)
    for subject, own in items.items():
        subjects[" ".join(own)].append(subject)
    lines = []
    for shared, group in subjects.items():
        wrapped = textwrap.wrap(shared, 136, break_long_words=False, break_on_hyphens=False)
        lines += group + [f"    {line}" for line in wrapped]
    return "".join(f"{line}\n" for line in lines)


def from_text(text: str) -> set[Fact]:
    facts: set[Fact] = set()
    group: list[str] = []
    has_items = False
    for line in text.splitlines():
        if line.startswith(" "):
            facts.update((subject, item) for subject in group for item in line.split())
            has_items = True
        elif line and not line.startswith("#"):
            group = [line] if has_items else [*group, line]
            has_items = False
    return facts
