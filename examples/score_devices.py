"""Fits a robust covariance model to archived telemetry, and prints a risk score for each device as CSV.

Usage: score_devices.py COLUMN... with HOLDFAST_URL and HOLDFAST_TOKEN set. See docs/data/anomalies.md.
"""

import csv
import os
import sys
from datetime import UTC, datetime, timedelta

import numpy as np
from pyiceberg.catalog import load_catalog
from sklearn.covariance import MinCovDet  # type: ignore[import-untyped]

HISTORY = timedelta(days=30)
# A device's score is the share of outliers among this many of its newest messages.
RECENT_MESSAGES = 20
# A message is an outlier at this Mahalanobis distance, in standard deviations.
OUTLIER_DISTANCE = 5
TRAINING_ROWS_MAX = 10_000


def main(columns: list[str]) -> None:
    url = os.environ["HOLDFAST_URL"].split(",")[0].rstrip("/")
    uri, token = f"{url}/iceberg", os.environ["HOLDFAST_TOKEN"]
    catalog = load_catalog("holdfast", type="rest", uri=uri, token=token)
    table = catalog.load_table((*catalog.list_namespaces()[0], "telemetry"))
    scan = table.scan(f"time >= '{(datetime.now(UTC) - HISTORY).isoformat()}'", ("device", "time", "seq", *columns))
    rows = scan.to_arrow().drop_null().sort_by([(name, "descending") for name in ("device", "time", "seq")])
    features = np.column_stack([rows[column].to_numpy() for column in columns])
    devices, first_rows, owners = np.unique(rows["device"].to_pylist(), return_index=True, return_inverse=True)
    is_recent = np.arange(len(owners)) - first_rows[owners] < RECENT_MESSAGES
    if is_recent.all():
        sys.exit(f"no device has more than {RECENT_MESSAGES} archived messages with all of these columns")

    # The estimator fits the densest half of the data, so a device that has been failing for days does not become normal.
    features = features / np.where(features.std(axis=0) > 0, features.std(axis=0), 1)
    training = np.random.default_rng(0).permutation(features[~is_recent])[:TRAINING_ROWS_MAX]
    model = MinCovDet(random_state=0).fit(training)
    is_outlier = model.mahalanobis(features[is_recent]) > OUTLIER_DISTANCE**2
    scores = np.bincount(owners[is_recent], is_outlier) / np.bincount(owners[is_recent])
    output = csv.writer(sys.stdout, lineterminator="\n")
    output.writerows([("id", "score"), *zip(devices, (f"{score:.2f}" for score in scores), strict=True)])


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(sys.argv[1:])
