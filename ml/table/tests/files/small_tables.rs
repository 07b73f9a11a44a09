//! Hosts, round trips and split keys.

use godwit_table::{read_hosts, read_round_trips, read_split_keys};

use crate::{assert_has, input, options};

#[test]
fn hosts_have_units_and_real_coordinates() {
    let read = |text: &str| read_hosts(input(text, &options()));
    let clean = "host,zone,region,lat,lon,capacity_bytes\nh1,a,eu,51.5,-0.125,1500000000\n";
    for text in [
        "Name;AZ;Region;Latitude;Longitude;Capacity (GB)\nh1;a;eu;51,5;\u{2212}0,125;1,5\n",
        &clean.replace("1500000000", "1.5GB").replace("-0.125", "0.125° W"),
        &clean.replace("1500000000", "1.500.000.000"),
    ] {
        assert_eq!(read(text).unwrap(), read(clean).unwrap());
    }
    let respelled = read(&format!("{clean}h2,A,EU.,0,0,1")).unwrap().remove(1).place;
    assert_eq!([respelled.zone, respelled.region], ["a", "eu"]);
    for (row, message) in [
        ("h2,b,eu,NaN,0,1", "line 3: lat: \"NaN\" is not a latitude"),
        ("h2,b,eu,91,0,1", "from -90 to 90"),
        ("h2,b,eu,0,-1W,1", "line 3: lon:"),
        ("h2,,eu,0,0,1", "line 3: zone: the value is empty"),
        ("h2,b,eu,0,0,\"1,500 GB\"", "ambiguous"),
        ("h2,b,eu", "3 columns, not 6"),
        ("H1,b,eu,0,0,1", "\"H1\" is listed twice, first on line 2"),
    ] {
        assert_has(read(&format!("{clean}{row}")).unwrap_err(), message);
    }
}

#[test]
fn round_trips_come_as_pairs_matrices_or_json() {
    for text in [
        "a,b,9000\nb,a,9100\n",
        "Round trips 2026\n\"a\";\"b\";9 ms\nb;a;9,1ms\n",
        "micros,zone,zone,note\n9000,a,b,\n9100,b,a,\n",
        "To,From,RTT (ms)\nb,a,9\na,b,9.100\n",
        "here,there,delayMs\na,b,9\nb,a,9.1\n",
        "src dst latency\na b 9000\nb a 9100\n",
        "ms,a,b\na,-,9\nb,9.1,0\n",
        ",a,b\na,0,9000\nb,9100,0\n",
        "\u{feff}{\n\"a\": {\"b\": 9000.0}, \"b\": {\"a\": \"9.1ms\"}}",
        "{\"from\":\"a\",\"to\":\"b\",\"ms\":9}\n{\"from\":\"b\",\"to\":\"a\",\"micros\":9100}",
    ] {
        let trips = read_round_trips(input(text, &options())).expect(text);
        let micros = [("a", "b"), ("b", "a"), ("a", "a")].map(|(from, to)| trips.micros(from, to));
        assert_eq!(micros, [9_000, 9_100, 0].map(Some), "{text}");
    }
    for (text, message) in [
        ("", "empty"),
        ("{}", "empty"),
        ("zone,zone,micros\n", "no data rows"),
        ("from,to,rtt\na,b,80\n", "no unit"),
        ("from,to,rtt\na,b,0.08\n", "give its unit"),
        ("a,b,-5\n", "line 1: column 3: \"-5\" is not a round-trip time"),
        ("a,b,1\na,b,2\n", "listed twice, first on line 1"),
    ] {
        assert_has(read_round_trips(input(text, &options())).unwrap_err(), message);
    }
}

#[test]
fn split_keys_survive_editors() {
    for text in [
        "@\nb",
        "\u{feff}@\r\nb\r\n\r\n",
        "\\x40\n \n\\x62\n",
        "key\n@\nb\n",
    ] {
        let keys = read_split_keys(input(text, &options())).unwrap();
        assert!(keys.iter().map(|(_, key)| key).eq([b"@", b"b"]), "{text:?}");
    }
    let options = options();
    assert_eq!(
        read_split_keys(input("a \n", &options)).unwrap(),
        [(1, b"a ".to_vec())]
    );
    assert_has(options.reporter.warnings().concat(), "part of the key");
}
