"""The walks are the oracle for the shortcut. `.ci/run full` also tries an older pydantic."""

import pytest

from covey.mesh.values import codec
from covey.mesh.values.model_dumps import dump_pydantic
from covey.mesh.values.plain_models import plain_serializer
from tests.marks import further_seeds_repeat

pytestmark = [
    pytest.mark.needs("pydantic"),
    pytest.mark.filterwarnings("ignore:Pydantic serializer warnings"),
    pytest.mark.older_pydantic,
]
every_range = pytest.mark.parametrize(
    "seeds", further_seeds_repeat(range(start, start + 150) for start in range(0, 600, 150)), ids=str
)


def outcome(encode, model):
    try:
        return encode(model)
    except (TypeError, ValueError, AttributeError) as error:
        return type(error), str(error)


def assert_same_outcome(model, seed):
    walked = outcome(lambda model: codec._encode_fields(dump_pydantic(model)), model)
    assert outcome(codec._encode_model, model) == walked, (seed, model)


def takes_shortcut(model):
    serializer = plain_serializer(type(model))
    return serializer is not None and serializer(model) is not None


@every_range
def test_the_shortcut_gives_the_bytes_or_the_error_of_the_walks(seeds):
    from .plain_models import PlainGenerator

    shortcuts = 0
    for seed in seeds:
        generator = PlainGenerator(seed)
        model = generator.model(2)
        shortcuts += takes_shortcut(model)
        assert_same_outcome(model, seed)
        generator.damage(model)
        assert_same_outcome(model, seed)
    assert shortcuts > len(seeds) / 3


@every_range
def test_models_with_serializers_and_masks_keep_their_bytes(seeds):
    from .generated_models import generate

    for seed in seeds:
        model = generate(seed, masks=bool(seed % 2))
        if model is not None:
            assert_same_outcome(model, seed)


def test_a_model_in_a_field_of_another_type_is_still_masked():
    import pydantic

    from .generated_models import PASSWORD, Login
    from .plain_models import LEAVES

    for kind, value in LEAVES:
        model = pydantic.create_model("Holder", part=(kind, ...))(part=value)
        model.part = Login(password=PASSWORD)
        assert_same_outcome(model, kind)
