"""Settings for property tests."""

from hypothesis import settings

_USUAL_EXAMPLES = 100


def max_examples(count: int) -> settings:
    """Run a test with this many examples, or with proportionally fewer under the profile `covey-quick`.

    Like further seeds, further examples only vary chance. `.ci/run full` runs all of them.
    """
    return settings(max_examples=count * settings().max_examples // _USUAL_EXAMPLES)
