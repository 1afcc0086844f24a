import pytest

from measure_agent import SOURCES, Visibility
from mutants import generate


@pytest.mark.parametrize(
    ("text", "difference"),
    [('"leader": False', "body of /agent/v1/sync"), ('"authorization"', None), ('"XXno-keyXX"', None)],
)
def test_only_a_changed_request_is_visible(text, difference):
    file, function = ("pbx.py", "Agent.report") if difference else ("check_in.py", "main")
    mutant = next(it for it in generate(SOURCES / file) if it.function == function and text in it.source)
    assert Visibility().difference(mutant) == (difference and (file, difference))
