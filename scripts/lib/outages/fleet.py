"""Times the changes of docs/haproxy-catalog.md. A failed request, or an extra run or reload, fails the trial."""

import argparse
import statistics

from ..haproxy.catalog import follow_page, grow
from ..haproxy.catalog_changes import Changes
from ..haproxy.catalog_site import PAGE, CatalogSite
from ..haproxy.traffic import TOTALS
from ..trials import Sample, Table
from .launch import in_process


def table(_: argparse.Namespace) -> Table:
    caption = "The time until `task wait`, `task run -wait` or `task deploy` returns, for five changes of each kind."
    return Table(caption, {"100 services": in_process(__name__)})


def measure(_: argparse.Namespace) -> Sample:
    site = CatalogSite(PAGE)
    follow_page(site)
    grow(site)
    TOTALS.clear()
    changes = Changes(site)
    changes.run(rounds=5)
    sample: dict[str, float] = {}
    for what, seconds in changes.seconds.items():
        sample |= {f"{what}, median, s": statistics.median(seconds), f"{what}, worst, s": max(seconds)}
    return sample | {
        "successful requests": TOTALS["ok"],
        "failed because a reload closed the connection": TOTALS["closed"],
    }
