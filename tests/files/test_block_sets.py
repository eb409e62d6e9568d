from hypothesis import given, seed
from hypothesis import strategies as st

from covey.files.block_sets import in_one_and_in_several, numbers_in, set_of


@seed(1)
@given(st.lists(st.lists(st.integers(0, 20) | st.integers(0, 10_000)), max_size=4))
def test_sets_of_blocks_behave_like_sets(lists):
    everything = sorted({number for numbers in lists for number in numbers})
    in_one, in_several = in_one_and_in_several(map(set_of, lists))
    assert list(numbers_in(in_one)) == everything
    assert list(numbers_in(in_several)) == [
        n for n in everything if sum(n in numbers for numbers in lists) > 1
    ]
