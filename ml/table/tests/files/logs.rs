//! Access logs.

use std::io::Write;

use godwit_table::{Accesses, Epoch, Input, Options, Span, TimeUnit};

use crate::{assert_has, log, options};

const HEADER: &str = "timestamp_ms,user_id,data_id,origin,op,size\n";
const ONE: &str = "1767225600000,u0,a,paris,get,2000\n";
const TWO: &str = "1767225601500,u1,b,london,put,1024\n";

fn clean() -> String {
    [HEADER, ONE, TWO].concat()
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn ordinary_forms_give_the_clean_result_without_warnings() {
    let clean = clean();
    let quoted = |q: &str| {
        clean
            .lines()
            .map(|line| [q, &line.replace(',', &[q, ", ", q].concat()), q, "\n"].concat())
            .collect()
    };
    let mut texts = vec![
        quoted("\""),
        quoted("'"),
        clean.trim_end().to_owned(),
        format!("```csv\n# {clean}```\n"),
        format!("\u{feff}{HEADER}{ONE}\u{feff}{HEADER}{TWO}"),
        format!("{HEADER}{ONE}Size (KiB);Method;Zone;Key;User;x;time_s\n1;put;london;b;u1;;1767225601,5\n"),
        clean.replace(HEADER, "Timestamp (ms),User ID,dataId,ORIGIN,Operation,bytes\n"),
        clean.replace(",2000", ",2 kB").replace("1024", "\"1,024\""),
        r#"{"ts":1767225600,"user":"u0","key":"a","origin":"paris","op":"get","size":2e3}
           {"ts":1767225601.5,"user":{"id":"u1"},"key":"b","origin":"london","op":"put","size":"1Ki"}"#
            .to_owned(),
    ];
    texts.extend(["\t", ";", "|", "  ", " , "].map(|separator| clean.replace(',', separator)));
    texts.extend(
        ["\r\n", "\r", "\n \n", ",\n", "\n,,,,,\n", "\n# note\n"].map(|end| clean.replace('\n', end)),
    );
    let mut files: Vec<_> = texts.into_iter().map(String::into_bytes).collect();
    files.push([gzip(&[HEADER, ONE].concat()), gzip(TWO)].concat());
    files.push(zstd::encode_all(clean.as_bytes(), 1).unwrap());
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        files.push(
            format!("\u{feff}{clean}")
                .encode_utf16()
                .flat_map(order)
                .collect(),
        );
    }
    let expected = log(&clean, &options()).unwrap();
    assert_eq!(
        (expected[1].timestamp_ms, expected[1].size),
        (1_767_225_601_500, 1024)
    );
    for file in files {
        let options = options();
        assert_eq!(
            log(&file, &options).as_ref(),
            Ok(&expected),
            "{}",
            file.escape_ascii()
        );
        assert_eq!(options.reporter.warnings(), [""; 0]);
    }
}

#[test]
fn utf16_without_a_byte_order_mark_is_refused_by_name() {
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        let file = Vec::from_iter(clean().encode_utf16().flat_map(order));
        let error = log(file, &options()).unwrap_err();
        assert!(error.contains("UTF-16 without a byte order mark"), "{error}");
    }
}

#[test]
fn damaged_utf16_is_refused() {
    let units = |user: &[u16]| {
        let before = format!("\u{feff}{HEADER}1767225600000,");
        let all = before.encode_utf16().chain(user.iter().copied());
        Vec::from_iter(all.chain(",a,paris,get,2000\n".encode_utf16()))
    };
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        let file = |user: &[u16]| Vec::from_iter(units(user).into_iter().flat_map(order));
        let intact = file(&[0xd83d, 0xdc26, 0xfffd]);
        assert_eq!(log(&intact, &options()).unwrap().len(), 1);
        for damaged in [
            file(&[0xd83d]),
            file(&[0xdc26]),
            intact[..intact.len() - 1].to_vec(),
        ] {
            let error = log(damaged, &options()).unwrap_err();
            assert!(error.contains("invalid UTF-16"), "{error}");
        }
    }
}

#[test]
fn times_are_read_in_all_usual_forms() {
    for time in [
        "1767225600",
        "1767225600000.0",
        "1.7672256e12",
        "1767225600000000",
        "1767225600000999999",
        "1,767,225,600,000",
        "2026-01-01",
        "2026-01-01 00:00",
        "2026-01-01T05:30:00.000+05:30",
        "20260101T000000Z",
        "2025-12-31 19:00:00-05",
        "2026-01-01 00:00:00,000",
        "2026-01-01 00:00:00 +0000 UTC",
        "2026-01-01 01:00:00 +01:00",
        "2026/01/01 00:00:00",
        "[01/Jan/2026:01:00:00 +0100]",
        "Thu, 01 Jan 2026 00:00:00 GMT",
    ] {
        let entries = log(format!("time;key;origin\n{time};k;o\n"), &options()).unwrap();
        assert_eq!(
            (entries[0].timestamp_ms, entries[0].accesses()),
            (1_767_225_600_000, (1, 0)),
            "{time}"
        );
    }
}

#[test]
fn a_date_and_a_time_of_day_are_joined() {
    let mapped = |names: &[&str]| Options {
        columns: names.iter().map(|&name| ("timestamp_ms", name.into())).collect(),
        ..options()
    };
    let formatted = Options {
        time_format: Some("%d/%m/%Y %H:%M".into()),
        ..options()
    };
    for (names, values, options) in [
        ("date,time", "2026-01-01,08:05:00", options()),
        ("Time,Date", "8:05,2026/01/01", options()),
        ("date,time", "2026-01-01 00:00:00,8:05:00 AM", options()),
        ("date,time_utc", "20260101,08:05:00.000", options()),
        ("log_date,log_time", "2026-01-01,09:05:00+01:00", options()),
        ("date,time", "2026-01-01,08:05:00", mapped(&["date"])),
        ("Tag,Zeit", "2026-01-01,08:05:00", mapped(&["Tag", "Zeit"])),
        ("date,time", "01/01/2026,08:05", formatted),
        ("timestamp,time", "2026-01-01T08:05:00Z,00:00:02", options()),
        ("timestamp,time", "1767254700,00:00:02", options()),
    ] {
        let file = format!("{names},key,origin,user,op,size\n{values},k,o,u,get,1\n");
        assert_eq!(
            log(file, &options).unwrap()[0].timestamp_ms,
            1_767_254_700_000,
            "{values}"
        );
        assert_eq!(options.reporter.warnings(), [""; 0]);
    }
    let json = r#"{"date": "2026-01-01", "time": "08:05", "key": "k", "origin": "o"}"#;
    assert_eq!(log(json, &options()).unwrap()[0].timestamp_ms, 1_767_254_700_000);
}

#[test]
fn half_a_time_is_never_completed_in_silence() {
    for (rows, message) in [
        (
            "date,time\nk,o,2026-01-01,153",
            "both \"date\" and \"time\" could be",
        ),
        (
            "date,time\nk,o,2026-01-01,08:05\nk,o,2026-01-01,",
            "line 3: date: \"2026-01-01 \" is not a date and",
        ),
        ("time\nk,o,08:05:00", "a time of day without a date"),
    ] {
        assert_has(
            log(format!("key,origin,{rows}\n"), &options()).unwrap_err(),
            message,
        );
    }
    for (format, date) in [(None, "2026-01-01"), (Some("%d.%m.%Y"), "01.01.2026")] {
        let options = Options {
            time_format: format.map(Into::into),
            ..options()
        };
        log(format!("date,key,origin\n{date},k,o\n"), &options).unwrap();
        assert_has(options.reporter.warnings().concat(), "counts as midnight");
    }
}

#[test]
fn milliseconds_from_zero_stay_milliseconds() {
    let last = |rows, options| {
        log(format!("timestamp_ms,key,origin\n{rows}"), &options)
            .unwrap()
            .pop()
            .unwrap()
    };
    assert_eq!(
        last("0,k,o\n1767225600,k,o\n", options()).timestamp_ms,
        1_767_225_600
    );
    assert_eq!(
        last("1767225600,k,o\n", Options::default()).timestamp_ms,
        1_767_225_600
    );
}

#[test]
fn operations_count_once_in_any_case() {
    for (names, counts) in [
        ("GET Read r SELECT", (1, 0)),
        ("SET post W PutItem", (0, 1)),
        ("dep", (1, 1)),
    ] {
        for name in names.split(' ') {
            assert_eq!(
                log(clean().replace("get", name), &options()).unwrap()[0].accesses(),
                counts,
                "{name}"
            );
        }
    }
}

#[test]
fn options_supply_what_the_file_lacks() {
    let mut options = Options {
        columns: vec![("data_id", "sku".into())],
        origins: vec![("file".into(), "rome".into()), ("".into(), "oslo".into())],
        epoch: Epoch::Unit(TimeUnit::Seconds),
        ..options()
    };
    let entry = log("time,key,SKU\n7,no,yes\n", &options).unwrap().remove(0);
    assert_eq!(
        (entry.timestamp_ms, &*entry.data_id, &*entry.origin),
        (7_000, "yes", "rome")
    );
    options.time_format = Some("%d/%m/%Y %H:%M".into());
    assert_eq!(
        log("time,sku\n02/01/1970 00:01,k\n", &options).unwrap()[0].timestamp_ms,
        86_460_000
    );
}

#[test]
fn whatever_is_skipped_or_assumed_is_reported() {
    let clean = clean();
    for (file, warning) in [
        (
            format!("Export\nRows,2\n\n{clean}"),
            "line 1: skipped text above the table: \"Export\" (2 such",
        ),
        (
            format!("{clean}1767225602000,u"),
            "line 4: skipped the incomplete last line",
        ),
        (
            format!("{clean}#{TWO}"),
            "line 4: skipped a row that is commented out",
        ),
        (clean.replace("u0", "\"u\n0\""), "line 2: a quoted value spans"),
        (clean.replace("put", "dep"), "line 3: an unknown operation"),
        (clean.replace("1024", "-"), "line 3: a missing size"),
        (
            clean.replace(",op,", ",kind,"),
            "no column op, so every row is a read",
        ),
        (clean.replace("00,u", "00000,u"), "reading microseconds"),
    ] {
        let options = options();
        assert_eq!(log(file, &options).unwrap().len(), 2);
        assert_has(options.reporter.warnings().concat(), warning);
    }
}

#[test]
fn refusals_name_line_column_and_cause() {
    for (from, to, message) in [
        ("origin", "pop", "line 1: missing column origin"),
        (
            "user_id,data_id",
            "url,path",
            "both \"url\" and \"path\" could be the column data_id",
        ),
        ("0,u", "0,\"u", "line 2: stray quote"),
        (
            "u0",
            "\"u0",
            "line 2: the quote that opens column 2 is never closed",
        ),
        ("1024", "1,024", "line 3: 7 columns, not 6"),
        (",1024", "", "line 3: 5 columns, not 6"),
        ("1024", "1.024", "line 3: size: \"1.024\" is ambiguous"),
        ("1024", "-1", "line 3: size: \"-1\" is not a size"),
        ("1024", "2TiB", "to 1 TiB"),
        ("1024", "\x1b[31m", "\\u{1b}[31m"),
        (
            "1500",
            "1500000",
            "line 3: timestamp_ms: \"1767225601500000\" looks like microseconds",
        ),
        ("1767225601500", "01/02/26 10:00", "--time-format"),
        ("1767225601500", "2026-02-30", "is not an ISO 8601 date"),
        (HEADER, "time,key,origin\n46023.5,k,o\n", "--time-unit"),
        (
            HEADER,
            &[ONE, HEADER].concat(),
            "line 1: this row of data comes before the header",
        ),
        (HEADER, "PK\x03\x04", "Excel"),
        (HEADER, "[{", "JSON array"),
        (HEADER, "{\n", "indented JSON"),
        (HEADER, "", "line 1: the file has no header"),
    ] {
        assert_has(log(clean().replace(from, to), &options()).unwrap_err(), message);
    }
    assert_has(
        log(b"ts,key,origin\n2026-01-01,k,Z\xfcrich\n", &options()).unwrap_err(),
        "UTF-8",
    );
    let packed = gzip(&clean());
    assert_has(
        log(&packed[..packed.len() - 12], &options()).unwrap_err(),
        "cannot be read",
    );
}

#[test]
fn an_endless_line_is_refused() {
    let endless = Input::new(Box::new(std::io::repeat(b'a')), "file".as_ref(), &options());
    assert_has(Accesses::open(endless).err().unwrap(), "limit of 1048576 bytes");
}

#[test]
fn outlying_times_are_refused_and_pauses_are_not() {
    let check = |more_hours: &[u64], window_ms| {
        let mut span = Span::default();
        for (line, hour) in (1..).zip((1_000..1_100).chain(more_hours.iter().copied())) {
            span.add("file".as_ref(), line, hour * 3_600_000)?;
        }
        span.check(window_ms)
    };
    check(&[1_150], 60_000).unwrap();
    check(&Vec::from_iter(5_000..5_050), 60_000).unwrap();
    for outliers in [
        &[0][..],
        &[1_300],
        &[0, 2_000],
        &[2_000, 3_000, 4_000],
        &[900_000],
    ] {
        assert_has(check(outliers, 60_000).unwrap_err(), "(file, line 101)");
    }
    assert_has(check(&[], 100).unwrap_err(), "the limit is 1000000");
}

#[test]
fn a_time_zone_is_applied_or_refused() {
    for (format, time, hour) in [
        (Some("%F %R %Q"), "1970-01-01 12:00 Europe/Paris", None),
        (Some("%F %R %Q"), "1970-01-01 12:00 UTC", Some(12)),
        (Some("%F %R %Q"), "1970-01-01 12:00 +0100", Some(11)),
        (
            Some("%F %R %z %Q"),
            "1970-01-01 12:00 +0100 Europe/Paris",
            Some(11),
        ),
        (None, "1970-01-01T12:00[Europe/Paris]", None),
        (None, "1970-01-01T12:00+01:00[Europe/Paris]", Some(11)),
        (None, "1 Jan 1970 12:00:00 CET", None),
        (None, "1 Jan 1970 12:00:00 +0100 (CET)", Some(11)),
        (None, "1 Jan 1970 12:00:00 EST", Some(17)),
        (None, "1 Jan 1970 12:00:00 GMT", Some(12)),
    ] {
        let options = Options {
            time_format: format.map(Into::into),
            ..Options::default()
        };
        let read = log(format!("time,key,origin\n{time},k,rome\n"), &options);
        match hour {
            Some(hour) => assert_eq!(read.unwrap()[0].timestamp_ms, hour * 3_600_000, "{time}"),
            None => assert_has(read.unwrap_err(), "time zone's name"),
        }
    }
}
