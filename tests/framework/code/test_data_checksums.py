"""An upgrade notices a changed data file, whatever its size."""

from rayrdma.framework.code.data_files import are_replaced, find_data_files


def test_a_change_at_the_end_of_a_large_file_is_noticed(tmp_path):
    def release(name, last_byte):
        folder = tmp_path / name
        folder.mkdir()
        (folder / "rates.bin").write_bytes(bytes(17 << 20) + last_byte)
        return find_data_files({"rates": ("__file__, 'rates.bin'", str(folder / "rates.py"), None)})

    first = release("first", b"1")
    assert not are_replaced(first, release("same", b"1"))
    assert are_replaced(first, release("changed", b"2"))
