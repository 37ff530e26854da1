//! Which backup a restore takes, and what it takes from it.

use super::*;

impl Site {
    /// Returns the id of the lost cluster, which had three `orders` and three `invoices`.
    async fn lost_with_orders() -> (Self, String) {
        let mut site = Self::with_topics(&["orders", "invoices"]).await;
        site.produce("orders", 0..3).await;
        site.produce("invoices", 0..3).await;
        site.archive("orders invoices").await;
        let id = site.backup().await["cluster_id"]
            .as_str()
            .unwrap()
            .to_owned();
        site.lose().await;
        (site, id)
    }
}

#[tokio::test]
async fn chosen_backup_gives_its_own_settings() {
    let site = Site::with_topics(&["t --config retention_ms=-1"]).await;
    site.produce("t", 0..3).await;
    site.archive("t").await;
    site.ok("cluster backup DIR/backup").await;
    let (before, chosen) = (site.backup().await, site.last_backup().await);
    site.ok("topic alter t --set retention_ms=1d --set segment_ms=1h")
        .await;
    site.archive("t").await;
    for line in [
        format!("{RESTORE} --backup {chosen}"),
        RESTORE_FILE.to_owned(),
    ] {
        site.ok("topic delete t").await;
        site.ok(&line).await.says(
            "topic t gets the backup's settings, although these were changed later: retention_ms, segment_ms",
        );
        assert_eq!(site.backup().await["topics"], before["topics"]);
        site.assert_reads("t -o start", 0..3).await;
    }
}

#[tokio::test]
async fn short_lived_cluster_is_not_taken_for_the_lost_one() {
    for is_half_restored in [false, true] {
        let (mut site, real) = Site::lost_with_orders().await;
        site.create("orders").await;
        site.produce("orders", 0..1).await;
        if is_half_restored {
            site.call(RESTORE, "")
                .await
                .expect(1)
                .says("can't restore topic orders");
        }
        site.archive("--regex .").await;
        site.lose().await;
        site.call(RESTORE, "")
            .await
            .expect(1)
            .says("can't tell which backup is meant")
            .says(&format!("{real} until"))
            .says("(2 topics, 6 records)");
        assert_eq!(site.backup().await["topics"], json!({}));
        site.ok(&format!("{RESTORE} --backup {real}")).await;

        // The choice is made once.
        site.produce("orders", 3..4).await;
        site.archive("orders invoices").await;
        let later = site.backup().await["cluster_id"].clone();
        site.lose().await;
        let stale = format!("{RESTORE} --backup {real} --dry-run");
        let advice = format!("choose --backup {}", later.as_str().unwrap());
        site.ok(&stale).await.says(&advice);
        site.ok(RESTORE).await;
        site.assert_reads("orders -o start", 0..4).await;
        site.assert_reads("invoices -o start", 0..3).await;
    }
}

#[tokio::test]
async fn single_run_without_access_does_not_hide_the_users() {
    let mut site = Site::with_topics(&["t"]).await;
    site.ok("user add shop").await;
    site.archive("t --with-access").await;
    let choice = format!("--backup {} --with-access", site.last_backup().await);
    site.archive("t").await;
    site.lose().await;
    let refused = site.call(&format!("{RESTORE} --with-access"), "").await;
    refused.expect(1).says(&choice);
    assert_eq!(site.backup().await["topics"], json!({}));
    site.ok(&format!("{RESTORE} --dry-run")).await.says(&choice);
    assert_has(
        &site.ok(&format!("{RESTORE} {choice}")).await,
        "user\tshop\tcreate",
    );
}

#[tokio::test]
async fn archive_that_the_new_cluster_has_begun_is_not_taken_for_the_lost_ones() {
    let site = Site::with_topics(&["qute-mirror.state"]).await;
    site.archive("qute-mirror.state").await;
    let refused = site.call(RESTORE, "").await;
    refused.expect(1).says("has no topic, and only the backups");

    site.create("empty").await;
    site.archive("empty").await;
    let warned = site.ok(RESTORE).await;
    warned.says("has no records, and only the backups");
}
