//! The logs of web servers, proxies and CDNs.

use godwit_table::Options;

use crate::{assert_has, log, options};

const CLOUDFRONT: &str = "#Version: 1.0
#Fields: date time x-edge-location sc-bytes c-ip cs-method cs(Host) cs-uri-stem cs-bytes time-taken
2026-01-01\t08:05:00\tparis\t512\t192.0.2.1\tGET\texample.com\t/a\t90\t0.1
2026-01-01\t08:05:01\tparis\t0\t192.0.2.2\tPUT\texample.com\t/b\t90\t0.1
";
/// IIS repeats its header at each start, with the fields that are then chosen.
const IIS: &str = r#"#Software: Microsoft Internet Information Services 10.0
#Date: 2026-01-01 08:05:00
#Fields: date time cs-method cs-uri-stem c-ip cs(User-Agent) sc-bytes
2026-01-01 08:05:00 GET /a 192.0.2.1 "Mozilla/5.0+(X11) 512
#Date: 2026-01-01 08:05:01
#Fields: date time c-ip cs-method cs-uri-stem sc-bytes cs(Referer)
2026-01-01 08:05:01 192.0.2.2 PUT /b 0 "a b"
"#;
const NGINX: &str = r#"192.0.2.1 - - [01/Jan/2026:09:05:00 +0100] "GET /a?q=\" HTTP/1.1" 200 512 "-" "curl/8"
example.com:443 192.0.2.2 - ann [01/Jan/2026:08:05:01 +0000] "PUT /b HTTP/1.1" 204 0
"#;
const HAPROXY: &str = r#"Jan  1 08:05:00 lb haproxy[7]: 192.0.2.1:3317 [01/Jan/2026:08:05:00.000] in app/s1 1/0/3/6/10 200 512 - - ---- 1/1/1/1/0 0/0 {a.example} "GET /a HTTP/1.1"
192.0.2.2:3318 [01/Jan/2026:08:05:01.000] in~ app/s1 1/0/3/6/10 204 0 - - ---- 1/1/1/1/0 0/0 "PUT https://a.example/b HTTP/2.0"
"#;

fn in_paris() -> Options {
    Options {
        origins: vec![("".into(), "paris".into())],
        ..options()
    }
}

#[test]
fn each_form_gives_the_entries_of_the_same_table() {
    let table = "time,user,op,key,size
                 2026-01-01T08:05:00Z,192.0.2.1,GET,/a,512
                 2026-01-01T08:05:01Z,192.0.2.2,PUT,/b,0";
    let expected = log(table, &in_paris());
    for (file, options) in [
        (CLOUDFRONT, options()),
        (IIS, in_paris()),
        (NGINX, in_paris()),
        (HAPROXY, in_paris()),
    ] {
        assert_eq!(
            log(file, &options).unwrap(),
            *expected.as_ref().unwrap(),
            "{file}"
        );
        assert_eq!(options.reporter.warnings(), [""; 0]);
    }
}

#[test]
fn a_log_without_origins_is_refused_by_the_name_of_its_form() {
    for (file, form) in [(IIS, "W3C"), (NGINX, "nginx"), (HAPROXY, "HAProxy")] {
        let error = log(file, &options()).unwrap_err();
        assert_has(&error, form);
        assert_has(&error, "--origin");
    }
}

#[test]
fn other_lines_are_reported_or_refused() {
    let options = in_paris();
    let probe = r#"192.0.2.3 - - [01/Jan/2026:08:05:02 +0000] "\x16\x03" 400 157"#;
    assert_eq!(log(format!("{NGINX}{probe}\n"), &options).unwrap().len(), 2);
    assert_has(
        options.reporter.warnings().concat(),
        "line 3: skipped a line without",
    );
    let later = format!("{IIS}#Fields: date time c-ip\n");
    assert_has(
        log(later, &options).unwrap_err(),
        "line 8: missing column data_id",
    );
}
