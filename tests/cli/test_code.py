"""paceline code and codes: the assignment, the numbers, the errors; checked from outside with NumPy."""

import itertools

import numpy
import pytest

# (spelling, workers): of every code one, some that are decodable with more than s missing.
CODES = [
    ("uncoded:d=2", 4),
    ("grouped:s=1,d=3", 7),
    ("grouped:s=2", 6),
    ("frc:s=1", 6),
    ("crc:s=2", 7),
    ("cyclic_mds:s=1", 6),
    ("ye_abbe:s=1,d=3", 6),
    ("ye_abbe:s=2,d=4", 9),
    ("heterogeneous:s=1,speeds=1/1/2/4", 4),
]
FIELDS = [
    "scheme",
    "spec",
    "n",
    "k",
    "s",
    "d",
    "m",
    "exact",
    "assignment",
    "load",
    "rank",
    "floats_sent",
    "indices_sent",
    "floats_full",
    "floats_rank_agnostic",
    "floats_sufficient_factors",
    "lower_bound",
    "survivor_sets",
    "exhaustive",
    "worst_relative_error",
    "worst_condition",
    "encode_bytes_per_second",
    "decode_bytes_per_second",
    "memcpy_bytes_per_second",
]


def matrix(path):
    return numpy.loadtxt(path, delimiter=",", ndmin=2)


def test_json_is_as_promised(paceline):
    code = paceline("code", "--scheme", "ye_abbe", "-n", 6, "-s", 1, "-d", 3, "--size", 1000, "--json").json
    assert list(code) == FIELDS
    assert (code["scheme"], code["n"], code["k"], code["s"], code["d"], code["m"]) == ("ye_abbe", 6, 6, 1, 3, 2)
    assert code["assignment"][0] == [0, 1, 2] and code["load"] == [3] * 6
    assert code["floats_sent"] == code["lower_bound"] == 500 and code["floats_full"] == 1000
    assert code["survivor_sets"] == 6 and code["exhaustive"] is True
    assert code["worst_relative_error"]["float64"] < 1e-12
    assert code["worst_relative_error"]["float32"] < 1e-5
    assert code["memcpy_bytes_per_second"] > 0
    same = paceline("code", "--scheme", "ye_abbe:s=1,d=3", "-n", 6, "--size", 1000, "--json").json
    assert same["assignment"] == code["assignment"]
    assert same["worst_relative_error"] == code["worst_relative_error"]


def test_the_least_possible_follows_from_who_computes_what(paceline):
    """Seven workers are one group, and each computes the whole batch: any five could send a fifth each."""
    words = ["code", "--scheme", "grouped:s=2,d=4", "-n", 7, "--size", 1000]
    code = paceline(*words, "--json").json
    assert (code["floats_sent"], code["lower_bound"]) == (500, 200)
    text = " ".join(paceline(*words).out.split())
    assert "this code 500 50.00% 100.0% lower bound 200 20.00% 100.0%" in text


def test_the_assignment_is_drawn(paceline):
    text = paceline("code", "--scheme", "frc", "-s", 1, "-n", 4, "--size", 100).out
    for line in ["worker 0  ##..", "worker 1  ##..", "worker 2  ..##", "worker 3  ..##"]:
        assert line in text
    assert "any 3 give the exact sum" in text
    assert "--json lists them" in paceline("code", "--scheme", "frc:s=1", "-n", 64, "--size", 9).out


def test_a_worker_may_hold_nothing(paceline):
    code = paceline("code", "--scheme", "heterogeneous:s=1,speeds=1/10/10/10", "-n", 4, "--json").json
    assert code["load"] == [0, 6, 5, 5] and code["assignment"][0] == []
    assert code["worst_relative_error"]["float64"] < 1e-12


def test_sketches_send_few_numbers(paceline):
    code = paceline("code", "--scheme", "grouped:s=1,d=3", "-n", 6, "--shape", "64,48", "--rank", 4, "--json").json
    columns, rows = 4 + 2, 4 + 6
    assert code["floats_sent"] == (columns * 64 + rows * 48) // 2
    assert code["lower_bound"] == 4 * (64 + 48 - 4) // 2
    assert code["floats_full"] == 64 * 48
    assert code["worst_relative_error"]["float32"] < 1e-4 and code["worst_relative_error"]["float64"] is None


@pytest.mark.parametrize("load,most", [(2, 0.88), (3, 0.90), (6, 0.72)])
def test_more_work_makes_sketches_shorter_than_plain_factors(paceline, load, most):
    code = paceline(
        "code", "--scheme", "grouped:s=1", "-d", load, "-n", 6, "--shape", "120,120", "--rank", 32, "--json"
    ).json
    assert code["floats_rank_agnostic"] == 120 * 120 / (load - 1)
    assert code["floats_sufficient_factors"] == 2 * 32 * (120 + 120) / load, (
        "two workers of a group send each of its 32 samples"
    )
    assert code["lower_bound"] < code["floats_sent"] <= most * code["floats_sufficient_factors"]
    assert code["worst_relative_error"]["float32"] < 2e-5


def test_a_square_sketch_reaches_the_lower_bound(paceline, tmp_path):
    code = paceline(
        "code",
        "--scheme",
        "lowrank(ye_abbe:s=1,d=3),rank=4,sketch=square",
        "-n",
        6,
        "--shape",
        "64,48",
        "--dump",
        "dump",
        "--json",
    ).json
    sent = [matrix(tmp_path / "dump" / f"payload_{worker}.csv").size for worker in range(6)]
    assert set(sent) == {code["floats_sent"]} == {code["lower_bound"]} == {4 * (64 + 48 - 4) // 2}
    assert code["exhaustive"] and code["worst_relative_error"]["float32"] < 1e-3
    assert (
        not code["exact"]
        and "exact" not in paceline("code", "--scheme", code["spec"], "-n", 6, "--shape", "64,48").out
    )


def test_a_decomposition_reaches_the_lower_bound_and_numpy_can_rebuild_it(paceline, tmp_path):
    code = paceline(
        "code", "--scheme", "lowrank(frc:s=1),rank=4", "-n", 4, "--shape", "48,64", "--dump", "dump", "--json"
    ).json
    assert code["exact"] and code["floats_sent"] - code["indices_sent"] == code["lower_bound"] == 4 * (48 + 64 - 4)
    payload = matrix(tmp_path / "dump/payload_3.csv")[0]
    assert payload.size == code["floats_sent"] and payload[0] == 4
    indices, rows, weights = numpy.split(payload[1:], [4, 4 + 4 * 64])
    total = sum(matrix(tmp_path / f"dump/gradient_{p}.csv").reshape(48, 64) for p in code["assignment"][3])
    is_chosen = numpy.isin(range(48), indices)
    numpy.testing.assert_allclose(rows.reshape(4, 64), total[is_chosen], atol=1e-5)
    numpy.testing.assert_allclose(weights.reshape(44, 4) @ rows.reshape(4, 64), total[~is_chosen], atol=1e-4)


@pytest.mark.parametrize("spec,workers", CODES)
def test_dumped_coefficients_decode_the_sum(paceline, tmp_path, spec, workers):
    code = paceline("code", "--scheme", spec, "-n", workers, "--size", 23, "--dump", "dump", "--json").json
    folder = tmp_path / "dump"
    encode = matrix(folder / "encode.csv")
    n, k, m, s = code["n"], code["k"], code["m"], code["s"]
    assert encode.shape == (n, k * m)
    for worker, held in enumerate(code["assignment"]):
        used = {column // m for column in numpy.flatnonzero(encode[worker])}
        assert used == set(held)
    survivors = [[int(w) for w in line.split(",")] for line in (folder / "survivors.csv").read_text().split()]
    assert survivors and len(survivors) == code["survivor_sets"]
    assert sorted(survivors) == sorted(map(list, itertools.combinations(range(n), n - s)))
    gradients = numpy.stack([matrix(folder / f"gradient_{p}.csv")[0] for p in range(k)])
    length = -(-23 // m)
    padded = numpy.pad(gradients, ((0, 0), (0, length * m - 23))).reshape(k * m, length)
    payloads = numpy.stack([matrix(folder / f"payload_{w}.csv")[0] for w in range(n)])
    assert numpy.allclose(payloads, encode @ padded, rtol=0, atol=1e-12 * abs(encode).max())
    identity = numpy.tile(numpy.eye(m), k)
    for i, there in enumerate(survivors):
        decode = matrix(folder / f"decode_{i}.csv")
        assert decode.shape == (m, len(there))
        assert numpy.allclose(decode @ encode[there], identity, rtol=0, atol=1e-9)
        total = (decode @ payloads[there]).reshape(-1)[:23]
        assert numpy.allclose(total, gradients.sum(axis=0), rtol=0, atol=1e-9)


def survivors_in(folder):
    return [[int(w) for w in line.split(",")] for line in (folder / "survivors.csv").read_text().split()]


@pytest.mark.full
@pytest.mark.parametrize(
    "spec,workers",
    [
        ("grouped:s=3,d=6", 100),
        ("grouped:s=2,d=5", 23),
        ("frc:s=3", 100),
        ("cyclic_mds:s=3", 100),
        ("ye_abbe:s=3,d=6", 40),
        ("ye_abbe:s=2,d=7", 40),
        ("ye_abbe:s=3,d=10", 40),
        ("crc:s=3", 20),
    ],
)
@pytest.mark.parametrize("seed", [1, 2])
def test_codes_of_many_workers_decode_from_every_set_tried(paceline, tmp_path, spec, workers, seed):
    code = paceline(
        "code", "--scheme", spec, "-n", workers, "--size", 60, "--seed", seed, "--dump", "dump", "--json"
    ).json
    folder = tmp_path / "dump"
    encode = matrix(folder / "encode.csv")
    total = sum(matrix(folder / f"gradient_{p}.csv")[0] for p in range(code["k"]))
    payloads = numpy.stack([matrix(folder / f"payload_{w}.csv")[0] for w in range(workers)])
    assert payloads.shape[1] == code["floats_sent"]
    survivors = survivors_in(folder)
    assert len(survivors) == code["survivor_sets"]
    for i, there in enumerate(survivors):
        assert len(there) == workers - code["s"]
        decode = matrix(folder / f"decode_{i}.csv")
        assert numpy.allclose(decode @ encode[there], numpy.tile(numpy.eye(code["m"]), code["k"]), rtol=0, atol=1e-9)
        decoded = (decode @ payloads[there]).reshape(-1)[:60]
        assert numpy.allclose(decoded, total, rtol=0, atol=1e-9)


@pytest.mark.parametrize(
    "spec,workers,rank,rows,columns",
    [
        ("grouped:s=1,d=3", 6, 4, 48, 32),
        ("grouped:s=1,d=3", 6, 4, 32, 48),
        ("crc:s=1", 6, 3, 20, 20),
        ("ye_abbe:s=1,d=4", 8, 5, 33, 31),
        ("grouped:s=2,d=5", 20, 2, 24, 16),
    ],
)
def test_dumped_sketches_are_those_of_the_gradients(paceline, tmp_path, spec, workers, rank, rows, columns):
    code = paceline(
        "code",
        "--scheme",
        spec,
        "-n",
        workers,
        "--shape",
        f"{rows},{columns}",
        "--rank",
        rank,
        "--dump",
        "dump",
        "--json",
    ).json
    folder = tmp_path / "dump"
    p, q = max(rows, columns), min(rows, columns)
    size = (rank + 2) * p + (rank + 6) * q
    payloads = numpy.stack([matrix(folder / f"payload_{w}.csv")[0] for w in range(workers)])
    assert payloads.shape[1] == -(-size // (code["d"] - code["s"])) == code["floats_sent"]
    gradients = [matrix(folder / f"gradient_{p}.csv").reshape(rows, columns) for p in range(code["k"])]
    total = sum(gradients) if rows >= columns else sum(gradients).T
    for i, there in enumerate(survivors_in(folder)[:10]):
        numbers = (matrix(folder / f"decode_{i}.csv") @ payloads[there]).reshape(-1)[:size]
        y, w = numbers[: (rank + 2) * p].reshape(-1, p), numbers[(rank + 2) * p :].reshape(-1, q)
        projected = numpy.linalg.pinv(y) @ y @ total @ numpy.linalg.pinv(w) @ w
        assert numpy.linalg.norm(projected - total) < 1e-4 * numpy.linalg.norm(total), "they span its columns and rows"


def test_a_dump_wants_a_folder_of_its_own(paceline, refused, tmp_path):
    paceline("code", "--scheme", "frc:s=1", "-n", 4, "--dump", "dump")
    assert sorted(path.name for path in (tmp_path / "dump").iterdir()) == [
        "decode_0.csv",
        "decode_1.csv",
        "decode_2.csv",
        "decode_3.csv",
        "encode.csv",
        "survivors.csv",
    ]
    assert refused(5, "code", "--scheme", "frc:s=1", "-n", 8, "--dump", "dump")["where"] == "dump"


def test_a_dump_of_gigabytes_is_refused(refused, tmp_path):
    error = refused(2, "code", "--scheme", "grouped:s=1,d=11", "-n", 990, "--dump", "dump")
    assert "coefficients are too much for text" in error["what"]
    assert not (tmp_path / "dump").exists()


def test_a_low_rank_code_is_taken_at_its_word(paceline):
    def shown(*words, shape="1568,64"):
        return paceline("code", "--scheme", *words, "-n", 6, "--shape", shape, "--json").json

    code = shown("lowrank(grouped:s=1,d=3),rank=8")
    assert (code["scheme"], code["rank"]) == ("lowrank", 8)
    assert code["spec"] == "lowrank(grouped:s=1,d=3),rank=8"
    assert code["floats_sent"] == (10 * 1568 + 14 * 64) // 2
    # A wide layer is turned, as in runs.
    assert shown("lowrank(grouped:s=1,d=3),rank=8", shape="64,1568")["floats_sent"] == code["floats_sent"]
    assert shown("lowrank(grouped:s=1,d=3)")["rank"] == 8, "the default without a batch"


# Codes that magnify rounding, and layers that are much work.
@pytest.mark.full
@pytest.mark.parametrize(
    "spec,workers,shape,rank",
    [
        ("cyclic_mds:s=3", 100, "64,48", 4),
        ("crc:s=3", 20, "64,48", 4),
        ("ye_abbe:s=3,d=6", 40, "64,48", 4),
        ("grouped:s=1,d=3", 100, "512,256", 8),
        ("frc:s=1", 6, "2048,1024", 16),
    ],
)
def test_low_rank_sums_are_tried_under_every_code(paceline, spec, workers, shape, rank):
    code = paceline("code", "--scheme", spec, "-n", workers, "--shape", shape, "--rank", rank, "--json").json
    assert code["survivor_sets"] >= 4
    assert code["worst_relative_error"]["float32"] < 1e-2


def test_the_check_sees_a_coefficient_that_is_off(paceline, tmp_path):
    paceline("code", "--scheme", "crc:s=1", "-n", 4, "--dump", "dump")
    encode = matrix(tmp_path / "dump/encode.csv")
    there = [int(w) for w in (tmp_path / "dump/survivors.csv").read_text().split()[0].split(",")]
    decode = matrix(tmp_path / "dump/decode_0.csv")
    decode[0, 0] += 1e-6
    assert not numpy.allclose(decode @ encode[there], numpy.ones((1, 4)), rtol=0, atol=1e-9)
    assert not (tmp_path / "dump/payload_0.csv").exists()


REFUSED = [
    (("ye_abbe", "-n", 6, "-s", 2, "-d", 2), "--scheme", "d=3 or more, or s=1 or less"),
    (("frc", "-n", 5, "-s", 1), "--scheme", "take 4 or 6 workers"),
    (("cyclic_mds", "-n", 7, "-s", 1), "--scheme", "6 or 8 workers, s=0 or s=2"),
    (("crc:s=8", "-n", 60), "--scheme", "grouped:s=8,d=9"),
    (("grouped:s=1", "-n", 6, "-s", 2), "--scheme", "for example"),
    (("gruoped:s=1", "-n", 6), "--scheme", "did you mean 'grouped'"),
    (("grouped:s=1", "-n", 0), "--scheme", ""),
    (("grouped:s=1", "-n", 6, "--rank", 3), "--shape", "add --shape"),
    (("grouped:s=1", "-n", 6, "--rank", 30, "--shape", "20,40"), "--rank", "from 1 to 20"),
    (("grouped:s=1", "-n", 6, "--shape", "20x40"), "--shape", "512,256"),
    (("grouped:s=1", "-n", 6, "--size", 0), "--size", "2^32"),
    (("heterogeneous:s=1,speeds=1e-310/1e-310/1e-310/1e-310", "-n", 4), "--scheme", "1/1/2/4"),
    (("lowrank(frc:s=1),rank=2", "-n", 6), "--shape", "add --shape"),
    (("lowrank(frc:s=1),rank=2", "-n", 6, "--shape", "90,80", "--rank", 3), "--rank", "once"),
    (("lowrank(frc:s=1),rank=90", "-n", 6, "--shape", "90,80"), "--rank", "from 1 to 80"),
    (("lowrank(frc:s=1)", "-n", 6, "--shape", "90,80", "--rank", 90), "--rank", "from 1 to 80"),
    (("lowrank(frc:s=1)", "-n", 6, "--shape", "90,80", "--rank", 0), "--rank", "from 1"),
    (("grouped:s=1", "-n", 6, "--shape", ""), "--shape", "--help"),
    (("grouped:s=1", "-n", 6, "--dump", ""), "--dump", "--help"),
    (("frc:s=5", "-n", 4), "--scheme", "use s below 4"),
    (("frc", "-n", 6, "-s", 1, "-d", 3), "--scheme", "leave d out"),
    (("ye_abbe:s=3,d=200", "-n", 400), "--scheme", "fewer workers"),
    (("grouped:s=1", "-n", 6, "--size", 4000000000, "--dump", "d"), "--dump", "--size"),
]


@pytest.mark.parametrize("words,where,fix", REFUSED)
def test_what_makes_no_code_is_refused(refused, words, where, fix):
    error = refused(2, "code", "--scheme", *words)
    assert error["where"] == where and fix in error["fix"]


def test_codes_lists_the_registry(paceline):
    entries = paceline("list", "codes", "--json").json
    names = [entry["name"] for entry in entries]
    assert names == [
        "uncoded",
        "grouped",
        "frc",
        "crc",
        "cyclic_mds",
        "ye_abbe",
        "heterogeneous",
        "approximate",
        "lowrank",
    ]
    table = paceline("list", "codes").out
    for entry in entries:
        assert list(entry) == ["name", "spec", "example", "doc", "source", "file"]
        assert all(entry.values()) and entry["spec"] in table
