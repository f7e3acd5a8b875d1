"""The panels and queries of the Grafana dashboard."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

DASHBOARD = json.loads((Path(__file__).parents[3] / "packaging" / "monitoring" / "grafana.json").read_text())


ALL_PANELS = [each for panel in DASHBOARD["panels"] for each in (panel, *panel.get("panels", ()))]
PANELS: list[dict[str, Any]] = [panel for panel in ALL_PANELS if panel["type"] != "row"]
QUERIES = [target["expr"] for panel in PANELS for target in panel["targets"]]
QUERIES += [annotation["target"]["expr"] for annotation in DASHBOARD["annotations"]["list"] if "builtIn" not in annotation]
