"""pydantic's own JSON round trip is the oracle for generated models. `.ci/run full` also tries an older pydantic."""

import base64

import pytest

from covey.mesh.values.codec import Encoding, decode_value, encode_value, read_value
from covey.mesh.values.json_values import exact_payload
from tests.marks import further_seeds_repeat

pytestmark = [
    pytest.mark.needs("pydantic"),
    pytest.mark.filterwarnings("ignore:Pydantic serializer warnings"),
    pytest.mark.older_pydantic,
]
every_range = pytest.mark.parametrize(
    "seeds", further_seeds_repeat(range(start, start + 100) for start in range(0, 400, 100)), ids=str
)


@every_range
def test_a_model_that_survives_its_json_arrives_equal(seeds):
    from .generated_models import generate, survives_json

    models = {seed: model for seed in seeds if (model := generate(seed)) is not None and survives_json(model)}
    assert len(models) > len(seeds) / 3
    for seed, model in models.items():
        message = encode_value(model)
        assert decode_value(*message, type(model)) == model, seed
        if "inf" not in repr(model):  # Only pydantic's dialect of JSON has it.
            for text in (exact_payload(*message), model.model_dump_json(by_alias=True).encode()):
                assert read_value(Encoding.BYTES, text, type(model)) == model, seed


@every_range
def test_nothing_is_sent_that_the_json_of_a_model_hides(seeds):
    from .generated_models import PASSWORD, generate

    masked = 0
    for seed in seeds:
        model = generate(seed, masks=True)
        if model is None or "SecretStr('**********')" in repr(model):
            continue
        _, data = encode_value(model)
        assert PASSWORD.encode() not in data, seed
        assert base64.b64encode(b"\xff" + PASSWORD.encode()) not in data, seed
        masked += PASSWORD in repr(model)
    assert masked > len(seeds) / 5
