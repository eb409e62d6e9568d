import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import zstandard
from mcap.reader import make_reader
from mcap.writer import Writer

import covey
from covey.errors import InvalidValue
from covey.mesh.topics.storage import schema
from tests.recording.messages import message, write

BY_ROS = """rosbag2_bagfile_information:
  version: 9
  storage_identifier: mcap
  duration:
    nanoseconds: 3000000000
  relative_file_paths:
    - {}
    - "{}"
  files:
    - path: other.mcap
      message_count: 1
  compression_format: "zstd"
  compression_mode: "{}"
"""


def make_bag(folder: Path, names: tuple[str, str] = ("bag_10.mcap", "bag_2.mcap"), mode: str = "") -> Path:
    """Make a bag of two files in this order, with the values 0 to 3, and a file that does not belong to it."""
    folder.mkdir()
    for number, name in enumerate(names):
        write(
            folder / Path(name).name,
            [message("/a", 2 * number + offset, 2 * number + offset) for offset in (0, 1)],
        )
    write(folder / "other.mcap", [message("/other", 9)])
    (folder / "metadata.yaml").write_text(BY_ROS.format(*names, mode))
    return folder


def values(*paths: Path) -> list[object]:
    return [message.value for message in covey.open_recording(*paths)]


def test_the_files_of_a_bag_are_read_in_the_listed_order(tmp_path: Path) -> None:
    assert values(make_bag(tmp_path / "bag")) == [0, 1, 2, 3]


def test_early_bags_name_their_folder_in_the_list(tmp_path: Path) -> None:
    assert values(make_bag(tmp_path / "bag", ("bag/bag_0.mcap", "bag/bag_1.mcap"))) == [0, 1, 2, 3]


def test_compressed_files_are_read(tmp_path: Path) -> None:
    bag = make_bag(tmp_path / "bag", ("bag_0.mcap.zstd", "bag_1.mcap.zstd"), "FILE")
    for path in bag.glob("*.zstd"):
        path.write_bytes(zstandard.compress(path.read_bytes()))
    assert values(bag) == [0, 1, 2, 3]
    assert values(bag / "bag_1.mcap.zstd") == [2, 3]
    path.write_bytes(path.read_bytes()[:-9])
    with pytest.raises(InvalidValue, match=f"{path.name} is .*damaged"):
        values(bag)


def test_compressed_messages_are_read(tmp_path: Path) -> None:
    bag = make_bag(tmp_path / "bag", mode="message")
    for path in bag.glob("bag*.mcap"):
        with path.open("rb") as file:
            found = list(make_reader(file).iter_messages())
        writer = Writer(str(path))
        writer.start()
        channel = writer.register_channel("/a", "json", 0)
        for _, _, record in found:
            writer.add_message(channel, record.log_time, zstandard.compress(record.data), record.publish_time)
        writer.finish()
    assert values(bag) == [{"value": number} for number in range(4)]
    write(bag / "bag_2.mcap.new", [message("/a", 2)]).replace(bag / "bag_2.mcap")
    with pytest.raises(
        InvalidValue, match=r"bag_2.mcap is damaged \(a message on '/a' cannot be decompressed"
    ):
        values(bag)


def test_a_folder_without_metadata_is_read_in_numeric_order(tmp_path: Path) -> None:
    for number in (1, 2, 10):
        write(tmp_path / f"run{f'-{number}' * (number > 1)}.mcap", [message("a", number, number)])
    (tmp_path / "notes.txt").touch()
    assert values(tmp_path) == [1, 2, 10]


def test_files_in_the_order_of_a_shell_are_read_oldest_first(tmp_path: Path) -> None:
    for number in (1, 2, 10):
        write(tmp_path / f"run{f'-{number}' * (number > 1)}.mcap", [message("a", number, number)])
    assert values(*sorted(tmp_path.glob("run*.mcap"))) == [1, 2, 10]


def test_the_remaining_files_of_a_bag_are_read(tmp_path: Path) -> None:
    bag = make_bag(tmp_path / "bag")
    (bag / "bag_10.mcap").unlink()
    found: list[object] = []
    with pytest.raises(InvalidValue, match=r"bag_10.mcap is missing$"):
        found.extend(message.value for message in covey.open_recording(bag))
    assert covey.open_recording(bag).span()[0] > 0
    assert found == [2, 3]


@pytest.mark.parametrize("begin", [b"SQLite format 3\0", b"#ROSBAG V2.0\n"])
def test_unsupported_formats_are_identified(begin: bytes, tmp_path: Path) -> None:
    (tmp_path / "run.db3").write_bytes(begin + bytes(100))
    with pytest.raises(InvalidValue, match="convert` converts"):
        values(tmp_path / "run.db3")


def test_a_keepers_file_is_not_called_a_bag(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "keeper.db")) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute(f"PRAGMA application_id = {schema._APPLICATION}")
        with pytest.raises(InvalidValue, match="keeper's or broker's file"):
            values(tmp_path / "keeper.db")


def test_the_name_of_a_recording_does_not_matter(tmp_path: Path) -> None:
    assert values(write(tmp_path / "run.bag", [message("a", 1)])) == [1]


def test_other_folders_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidValue, match="has no MCAP files"):
        values(tmp_path)
    (tmp_path / "metadata.yaml").write_text(
        "rosbag2_bagfile_information:\n  storage_identifier: sqlite3\n  relative_file_paths:\n    - a.db3\n"
    )
    with pytest.raises(InvalidValue, match="ros2 bag convert"):
        values(tmp_path)
