"""A weight outside its range is used for a script, as in keepalived, and is ignored for a file."""

import pytest

from relevo.config import Severity
from tests.unit.config.compile_shortcuts import SECURED, with_instance


@pytest.mark.parametrize(("weight", "hints"), [(253, []), (-253, []), (254, ["write weight 253"]), (-254, ["write weight -253"])])
def test_script_keeps_any_weight_and_the_hint_has_the_nearest_limit(weight, hints):
    result = with_instance("track_script {\nS\n}", above=f"{SECURED}vrrp_script S {{\nscript /bin/true\nweight {weight}\n}}\n")
    assert result.configuration.vrrp_instances[0].tracked[0].weight == weight
    assert [each.hint for each in result.diagnostics if each.severity is Severity.ERROR] == hints


@pytest.mark.parametrize(("weight", "used"), [(254, 254), (255, 1)])
def test_file_keeps_the_default_instead_of_an_invalid_weight(weight, used):
    result = with_instance("track_file {\nF\n}", above=f"track_file F {{\nfile /run/f\nweight {weight}\n}}\n")
    assert result.configuration.vrrp_instances[0].tracked[0].weight == used
