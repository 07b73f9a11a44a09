//! Seeded property tests.

use godwit_table::{
    Accesses, Reorder, read_hosts, read_round_trips, read_split_keys, split_key_line, spreadsheet_text,
};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::{assert_has, input, log, options};

fn seeds() -> impl Iterator<Item = (u64, ChaCha8Rng)> {
    (0..300).map(|seed| (seed, ChaCha8Rng::seed_from_u64(seed)))
}

fn awkward_text(rng: &mut ChaCha8Rng) -> String {
    let pieces: Vec<_> = "a~é~,~;~\t~\"~'~\n~\r~ ~=~-~#~\\~x41~9~.~e99~{~\x1b~```~split_at"
        .split('~')
        .collect();
    (0..rng.random_range(1..6))
        .map(|_| *pieces.choose(rng).unwrap())
        .collect()
}

#[test]
fn what_the_csv_crate_writes_is_read_back() {
    for (seed, mut rng) in seeds() {
        let keys: Vec<_> = (0..8).map(|_| awkward_text(&mut rng)).collect();
        let mut writer = csv::WriterBuilder::new()
            .delimiter(*b",;\t| ".choose(&mut rng).unwrap())
            .quote_style(csv::QuoteStyle::NonNumeric)
            .from_writer(Vec::new());
        writer.write_record(["key", "time_ms", "origin"]).unwrap();
        for key in &keys {
            let text = spreadsheet_text(key.as_bytes());
            assert!(!b"=-".contains(&text[0]), "seed {seed}");
            writer.write_record([&*text, b"1", b"o"]).unwrap();
        }
        let entries = log(writer.into_inner().unwrap(), &options()).unwrap();
        assert_eq!(
            Vec::from_iter(entries.into_iter().map(|entry| entry.data_id)),
            keys,
            "seed {seed}"
        );
    }
}

#[test]
fn any_split_key_is_read_back() {
    for (seed, mut rng) in seeds() {
        let keys = [
            awkward_text(&mut rng).into_bytes(),
            rng.random::<[u8; 4]>().to_vec(),
        ];
        let options = options();
        let read = read_split_keys(input(
            keys.each_ref().map(|key| split_key_line(key)).join("\n"),
            &options,
        ));
        assert_eq!(read.unwrap(), Vec::from_iter((1..).zip(keys)), "seed {seed}");
        assert_eq!(options.reporter.warnings(), [""; 0], "seed {seed}");
    }
}

#[test]
fn damage_causes_no_panic_and_no_raw_control_character() {
    for (seed, mut rng) in seeds() {
        let mut damaged = |text: &str| {
            let (start, end) = text.split_at(rng.random_range(0..text.len()));
            [start, &awkward_text(&mut rng), end].concat()
        };
        let options = options();
        let hosts = read_hosts(input(
            damaged("host,zone,lat,lon,capacity\nh,z,1.5,2,3 GB\n"),
            &options,
        ));
        let trips = read_round_trips(input(damaged("ms,a,b\na,0,9\nb,9,0\n"), &options));
        let mut messages = Vec::from_iter(hosts.err().iter().chain(&trips.err()).map(ToString::to_string));
        messages.extend(
            log(
                damaged("ts,key,origin,size\n1767225600,k,o,1\n2026-01-01,k,o,2k\n"),
                &options,
            )
            .err(),
        );
        messages.extend(options.reporter.warnings());
        assert!(
            !messages.concat().contains(char::is_control),
            "seed {seed}: {messages:?}"
        );
    }
}

#[test]
fn reordering_is_a_stable_sort_within_its_limit() {
    let sorted = |times: &[u64]| {
        let rows = Vec::from_iter(times.iter().map(|time| format!("{time},k,o\n"))).concat();
        let mut rows = Accesses::open(input(format!("time_ms,key,origin\n{rows}"), &options())).unwrap();
        let mut reorder = Reorder::new(7);
        let pulled = std::iter::from_fn(|| reorder.pull(&mut rows).transpose());
        pulled
            .map(|row| row.map(|(line, entry)| (entry.timestamp_ms, line)))
            .collect::<Result<Vec<_>, _>>()
    };
    for (seed, mut rng) in seeds() {
        let mut times = Vec::from_iter((0..40).map(|row| row / 3));
        times.chunks_mut(8).for_each(|chunk| chunk.shuffle(&mut rng));
        let mut expected = Vec::from_iter(times.iter().copied().zip(2..));
        expected.sort_unstable();
        assert_eq!(sorted(&times).unwrap(), expected, "seed {seed}");
    }
    let error = sorted(&[1, 2, 3, 4, 5, 6, 7, 8, 0]).unwrap_err();
    assert_has(
        error,
        "line 10: 1970-01-01T00:00:00Z is out of order by more than 7 rows",
    );
}
