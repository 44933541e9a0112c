//! A week of hourly copies in a bucket that has neither conditional writes nor SHA-256 checksums.

use node_agent::volumes::protocol::SCHEDULED_TAG;

use super::*;
use crate::expiry;

const FILE_BYTES: usize = 8 << 10;

#[tokio::test]
async fn a_week_of_copies_is_thinned_and_each_costs_only_its_changes() {
    let cluster = Cluster::new().await;
    let (flags, s3) = targets::bucket(&cluster).await;
    s3.lock().refuses_conditions = true;
    s3.lock().has_long_pages = true;
    let one = cluster.start("one", 1, &flags);
    let data = TempDir::new().unwrap();
    let write = |name: &str| fs::write(data.path().join(name), rand::random::<[u8; FILE_BYTES]>()).unwrap();
    write("unchanged");
    one.back_up_directory(&data, &[]).await;

    let mut requests = [0; 7];
    for of_day in &mut requests {
        for _ in 0..24 {
            s3.lock().objects.values_mut().for_each(|(_, stored)| *stored -= Duration::from_secs(3600));
            s3.lock().requests = 0;
            s3.lock().received_bytes = 0;
            write("changed");
            one.back_up_directory(&data, &[SCHEDULED_TAG.into()]).await;
            let s3 = s3.lock();
            assert!((FILE_BYTES..FILE_BYTES * 3 / 2).contains(&s3.received_bytes), "{} bytes", s3.received_bytes);
            *of_day += s3.requests;
        }
        assert!(expiry::run(&one.server, 7).await.unwrap().is_empty());
    }
    // A copy reads one index file for each copy since the daily prune, which merges them.
    assert!(requests.iter().all(|of_day| *of_day <= requests[0] + 24), "{requests:?}");

    let files = RepositoryFiles::new(&one.server.repositories.target, VOLUME);
    let now = schema::time::now();
    let kept = files.listed(FileKind::Snapshot).await.unwrap();
    let hours = Vec::from_iter(kept.iter().map(|(_, file)| (now.unix_timestamp() - file.modified) / 3600));
    // The copy that covers the start of the last three days stays too. Its age depends on the time of day.
    for (ages, count) in [(0..24, 24..=24), (25..73, 7..=9), (79..168, 3..=5)] {
        assert!(count.contains(&hours.iter().filter(|age| ages.contains(*age)).count()), "{ages:?} of {hours:?}");
    }
    assert_eq!(keeping::copies(&one.flags).inspect(true).await.unwrap().len(), 0);
}
