"""Samples, and the Markdown table of their medians."""

import statistics
import sys
from collections import defaultdict
from dataclasses import dataclass

HEADER = "| Feature | Godwit | Peer | Ratio | Other interfaces' ratios |\n|---|---:|---:|---:|---|"


@dataclass(frozen=True)
class Section:
    """Rows with the same unit and peers."""

    title: str
    peers: dict[str, str]
    """The peer of each of Godwit's interfaces. The first pair fills the columns, and the others the last."""


class Table:
    def __init__(self) -> None:
        self._sections: dict[str, Section] = {}
        # By a section's title, feature and contender.
        self._samples: dict[str, dict[str, dict[str, list[float]]]] = defaultdict(dict)

    def note(self, section: Section, feature: str, contender: str, sample: float) -> None:
        """Also prints the sample to stderr, which shows the progress and the spread."""
        self._sections[section.title] = section
        self._samples[section.title].setdefault(feature, defaultdict(list))[contender].append(sample)
        print(f"{feature:44}{contender:16}{figure(sample):>9}", file=sys.stderr)

    def is_empty(self) -> bool:
        return not self._sections

    def markdown(self) -> str:
        lines = [HEADER]
        for title, section in self._sections.items():
            lines.append(f"| **{title}** |")
            for feature, samples in self._samples[title].items():
                medians = {contender: statistics.median(values) for contender, values in samples.items()}
                lines.append(row(feature, section, medians))
        return "\n".join(lines)


def row(feature: str, section: Section, medians: dict[str, float]) -> str:
    """Empty cells at the end are left out, which Markdown allows."""
    (own, peer), *others = section.peers.items()
    cells = [feature, *(figure(medians[name]) if name in medians else "" for name in (own, peer))]
    cells.append(ratio(medians, own, peer))
    cells.append(
        ", ".join(f"{name} {text}" for name, other in others if (text := ratio(medians, name, other)))
    )
    while not cells[-1]:
        cells.pop()
    return f"| {' | '.join(cells)} |"


def figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 9.95 or value == round(value) else f"{value:.1f}"


def ratio(medians: dict[str, float], own: str, peer: str) -> str:
    """Empty if there is none."""
    if own not in medians or not medians.get(peer):
        return ""
    quotient = medians[own] / medians[peer]
    return f"{quotient:.2f}" if quotient < 2 else f"{quotient:.1f}"
