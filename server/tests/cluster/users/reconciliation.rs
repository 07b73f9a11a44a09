//! What half of a transaction leaves behind is found, and repaired without the loss of a key.

use client::KeyRange;

use super::support::{fill, forge, three_regions, values};

#[tokio::test(flavor = "multi_thread")]
async fn each_mismatch_is_reported_by_a_scrub_and_repaired() {
    let (cluster, sh, client) = three_regions().await;
    let user = |id| client.entity("users", id).unwrap();
    for (id, keys) in [("sound", 1), ("unlisted", 2), ("twice", 300), ("destroyed", 3)] {
        fill(&client, &user(id), 0..keys, 10).await;
    }
    forge(&cluster, &client, async |raw| {
        raw.delete("users/where/unlisted").await.unwrap();
        for (key, value) in [
            ("users/where/lost", "001"),
            ("users/where/destroyed", "000 deleted"),
            ("users/where/twice", "002"),
            ("users/at/002/twice", ""),
            ("users/at/002/twice\0new", "v"),
        ] {
            raw.put(key, value).await.unwrap();
        }
    })
    .await;
    let lost = user("lost");
    for error in [
        lost.get("k").await.unwrap_err(),
        lost.put("k", "v").await.unwrap_err(),
        lost.append("log/", "v").await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("listed without its keys"), "{error}");
    }
    let kinds = |report: &serde_json::Value| {
        let findings = report["findings"].as_array().unwrap().iter();
        Vec::from_iter(findings.map(|it| {
            format!(
                "{} {}",
                it["entity"].as_str().unwrap(),
                it["kind"].as_str().unwrap()
            )
        }))
    };
    let expected = [
        "users/destroyed duplicate",
        "users/lost lost",
        "users/twice duplicate",
        "users/unlisted unlisted",
    ];
    let scrub: serde_json::Value = serde_json::from_str(&sh.expect(1, "", "g admin scrub --json")).unwrap();
    assert_eq!(kinds(&scrub["collections"][0]), expected);
    assert_eq!(
        kinds(&sh.json("g collection check users --repair --json")),
        expected
    );
    sh.run("g admin scrub");

    assert_eq!(values(&user("twice")).await, [("new".into(), "v".into())].into());
    let listed = client
        .collection("users")
        .unwrap()
        .list("", 0)
        .await
        .unwrap()
        .entities;
    let mut sizes = Vec::new();
    for (id, _) in &listed {
        let keys = client.entity("users", id).unwrap().count(KeyRange::all()).await;
        sizes.push((id.split('-').next().unwrap(), keys.unwrap()));
    }
    let expected = [
        ("destroyed~aside", 3),
        ("sound", 1),
        ("twice", 1),
        ("twice~aside", 300),
        ("unlisted", 2),
    ];
    assert_eq!(sizes, expected);
    assert_eq!(
        sh.json("g collection check users --json")["set_aside"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}
