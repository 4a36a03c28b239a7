"""Times the changes of docs/haproxy-catalog.md. A failed request, or an extra login or reload, fails the trial."""

import argparse
import statistics

from ..haproxy.catalog import Changes, follow_page, grow
from ..haproxy.catalog_site import PAGE, CatalogSite, isolate_catalog
from ..haproxy.traffic import TOTALS
from ..trials import Sample, Table
from .launch import in_process


def table(_: argparse.Namespace) -> Table:
    caption = "The time until `task wait` or `task run -wait` returns, for five changes of each kind."
    return Table(caption, {"100 services": in_process(__name__)})


def measure(_: argparse.Namespace) -> Sample:
    site = CatalogSite(isolate_catalog(), PAGE)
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
