//! S42: a redriven record and its original have one effect.

use qute_client::{DeadLetter, Record, raw};

use super::*;

impl Shop {
    async fn send_record(&self, record: Record) -> Result<()> {
        let producer = self.client.producer(ProducerConfig::default())?;
        Ok(producer.send(record).await.map(drop)?)
    }

    /// Writes the latest dead letter back.
    async fn redrive(&self) -> Result<()> {
        let letter = self.fake.records("dead", 0).pop().unwrap();
        self.send_record(raw::revived(&letter, "t")).await
    }

    async fn catch_up_but_give_up(&self, bad: i64) -> Result<()> {
        let picky = async move |tx: &mut PgTransaction<'_>, number: Message<i64>| {
            ensure!(*number != bad, "not this one");
            with_sqlx(tx, number).await
        };
        let group = self.group().attempts_max(1).dead_letters("dead");
        let running =
            Running::start(|stop| group.run_in_transaction(self.db.pool.clone(), picky, stop));
        self.until_read().await?;
        self.until_pruned().await?;
        running.stop().await.map(drop)
    }
}

#[tokio::test]
async fn record_that_is_given_up_twice_has_one_effect_through_redrives_and_a_reset() -> Result<()> {
    let shop = Shop::new(2).await?;
    shop.send(0..20, 1).await?;
    for _ in 0..2 {
        shop.catch_up_but_give_up(6).await?;
        shop.redrive().await?;
    }
    shop.redrive().await?;
    shop.catch_up_but_give_up(-1).await?;
    shop.assert_effects(0..20).await?;
    shop.redrive().await?;
    shop.reset().await?;
    shop.catch_up().await?;
    shop.assert_effects(0..20).await
}

/// As for a group that has handled what another one has given up.
#[tokio::test]
async fn redrive_of_a_record_that_has_had_its_effect_is_skipped_but_a_copy_is_new_work()
-> Result<()> {
    let shop = Shop::new(1).await?;
    shop.send(0..40, 1).await?;
    shop.catch_up_but_give_up(-1).await?;
    for original in &shop.fake.records("t", 0)[2..5] {
        shop.send_record(DeadLetter::to("dead").record(original, &"failed", 1))
            .await?;
        shop.redrive().await?;
    }
    shop.catch_up_but_give_up(-1).await?;
    shop.assert_effects(0..40).await?;

    let redriven = shop.fake.records("t", 0).pop().unwrap();
    let number: i64 = redriven.json()?;
    shop.send_record(redriven.copy_to("t")).await?;
    shop.catch_up().await?;
    shop.assert_effects((0..=number).chain(number..40)).await
}

#[tokio::test]
async fn records_that_a_program_makes_of_a_letter_or_of_a_redriven_record_are_new_work()
-> Result<()> {
    let shop = Shop::new(1).await?;
    shop.send(0..10, 1).await?;
    shop.catch_up_but_give_up(6).await?;
    shop.redrive().await?;
    let letter = shop.fake.records("dead", 0).pop().unwrap();
    shop.send_record(letter.copy_to("t").value("10")).await?;
    shop.send_record(raw::revived(&letter, "t").value("11"))
        .await?;
    shop.catch_up().await?;
    shop.assert_effects(0..12).await
}

#[tokio::test]
async fn redriven_record_whose_gap_is_closed_is_handled_with_a_warning() -> Result<()> {
    let shop = Shop::new(1).await?;
    shop.send(0..10, 1).await?;
    shop.catch_up_but_give_up(6).await?;
    let close = "DELETE FROM qute_handled WHERE first_offset = 0; UPDATE qute_handled SET first_offset = 0, closed_below = 7";
    shop.db.run(close).await?;
    shop.redrive().await?;
    shop.catch_up().await?;
    assert!(shop.has_warned("its original may have had its effect"));
    shop.assert_effects(0..10).await
}
