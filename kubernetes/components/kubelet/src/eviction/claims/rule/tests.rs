use rand::{Rng, SeedableRng, rngs::StdRng};

use super::*;

const MI: i64 = 1 << 20;

/// A disk whose claims write until they are stopped.
struct Model {
    capacity: Space,
    /// What is not in a claim.
    other: Space,
    claims: Vec<(Claim, Space)>,
}

impl Model {
    /// Each claim has a request and a size, in MiB.
    fn new(capacity: i64, claims: &[(i64, i64)]) -> Self {
        let claim = |&(request, used): &(i64, i64)| {
            let directory = "/srv/volumes/pvc-1".into();
            let claim = Claim { namespace: "shop".into(), name: "logs".into(), directory, ..Claim::default() };
            (Claim { request: request * MI, ..claim }, Space { bytes: used * MI, inodes: 1 })
        };
        let capacity = Space { bytes: capacity * MI, inodes: capacity * 64 };
        Self { capacity, other: Space::default(), claims: claims.iter().map(claim).collect() }
    }

    fn level(&self) -> Level {
        let used = |resource| self.claims.iter().map(|(_, used)| used.of(resource)).sum::<i64>();
        let free = Space::from_fn(|resource| self.capacity.of(resource) - self.other.of(resource) - used(resource));
        let Space { bytes: capacity, inodes } = self.capacity;
        Level::new(Disk { capacity, free: free.bytes, available: free.bytes, inodes, inodes_free: free.inodes }, None)
    }

    fn write(&mut self, index: usize, resource: Resource, amount: i64) {
        let amount = amount.min(self.level().available.of(resource));
        let (claim, used) = &mut self.claims[index];
        if claim.stop.is_none() {
            *used = Space::from_fn(|of| used.of(of) + if of == resource { amount } else { 0 });
        }
    }

    /// Returns which claims are stopped.
    fn round(&mut self) -> Vec<bool> {
        let level = self.level();
        for (claim, used) in &mut self.claims {
            if Resource::ALL.iter().any(|resource| level.is_short(*resource)) {
                claim.set_used(*used);
            }
        }
        apply(&level, &mut self.claims.iter_mut().map(|(claim, _)| claim).collect::<Vec<_>>());
        self.claims.iter().map(|(claim, _)| claim.stop.is_some()).collect()
    }
}

/// Some claims write without end, each at its own speed, and the others are idle at any size.
#[test]
fn no_writer_fills_the_disk_and_only_writers_and_the_furthest_claim_are_stopped() {
    for seed in 0..500 {
        let random = &mut StdRng::seed_from_u64(seed);
        let resource = Resource::ALL[random.random_range(0..2)];
        let capacity = 900 << random.random_range(0..12);
        let count = random.random_range(1..6);
        // Requests may exceed the disk.
        let mut request = || capacity >> random.random_range(0..12) << 1;
        let requests: Vec<i64> = (0..count).map(|_| request().max(1)).collect();
        let sizes = requests.iter().map(|request| (*request, random.random_range(0..capacity / 8)));
        let mut model = Model::new(capacity, &sizes.collect::<Vec<_>>());
        let floor = model.level().floor.of(resource);
        let mut speed =
            |index| i64::from(index == 0 || random.random()) * random.random_range(floor / 400..floor / 100);
        let speeds: Vec<i64> = (0..count).map(&mut speed).collect();

        let mut stopped = model.round();
        while speeds.iter().zip(&stopped).any(|(speed, is_stopped)| *speed > 0 && !is_stopped) {
            speeds.iter().enumerate().for_each(|(index, speed)| model.write(index, resource, *speed));
            let earlier = std::mem::replace(&mut stopped, model.round());
            let level = model.level();
            let available = level.available.of(resource);
            assert!(available > 0, "seed {seed}: the disk is full");
            let excesses: Vec<_> = model.claims.iter().map(|(claim, _)| level.excess(claim, resource)).collect();
            let furthest = excesses.iter().copied().max().flatten();
            for (index, excess) in excesses.into_iter().enumerate() {
                assert!(stopped[index] || !earlier[index], "seed {seed}: a claim was released on a short disk");
                if stopped[index] && !earlier[index] {
                    assert!(available < floor, "seed {seed}: the disk has room");
                    assert!(speeds[index] > 0 || excess == furthest, "seed {seed}: an idle claim was stopped");
                    assert!(excess > Some(0) || available < floor / 4, "seed {seed}: it keeps to its request");
                } else if !stopped[index] && excess == furthest {
                    assert!(excess <= Some(available), "seed {seed}: the furthest claim runs");
                }
            }
        }
        model.capacity = Space::from_fn(|resource| model.capacity.of(resource) * 2);
        assert!(!model.round().contains(&true), "seed {seed}: a larger disk releases nothing");
    }
}

#[test]
fn a_disk_that_fills_between_two_rounds_stops_only_the_furthest_claim() {
    let mut model = Model::new(900, &[(50, 0), (10, 150), (100, 80)]);
    model.write(0, Resource::Bytes, i64::MAX);
    assert_eq!(model.round(), [true, false, false]);
    assert_eq!(
        model.claims[0].0.stop.as_ref().unwrap().message,
        "the disk of /srv/volumes has less than 126Mi free; the claim shop/logs uses 670Mi and requests 50Mi, so the \
         claim's pods are stopped"
    );
}

#[test]
fn a_claim_within_its_request_is_stopped_once_it_takes_what_a_start_has_freed() {
    let mut model = Model::new(100_000, &[(200_000, 99_000), (2000, 1000)]);
    assert_eq!(model.round(), [false, false]);
    model.capacity.bytes += 16 * MI;
    model.write(1, Resource::Bytes, MI);
    model.write(0, Resource::Bytes, i64::MAX);
    assert_eq!(model.round(), [true, false]);
}

#[test]
fn a_larger_request_or_deleted_files_release_a_claim() {
    let stopped = || {
        let mut model = Model::new(900, &[(50, 700)]);
        model.other.bytes = 100 * MI;
        assert_eq!(model.round(), [true]);
        model.other.bytes = 80 * MI;
        assert_eq!(model.round(), [true], "just above the floor");
        model.other.bytes = 100 * MI;
        model
    };
    let mut model = stopped();
    model.claims[0].0.request = 750 * MI;
    assert_eq!(model.round(), [false]);
    let mut model = stopped();
    model.claims[0].1.bytes = 600 * MI;
    assert_eq!(model.round(), [false]);
}

#[test]
fn a_file_system_without_an_inode_limit_is_never_short_of_them() {
    let disk = Disk { capacity: 1 << 40, free: 1 << 39, available: 1 << 39, ..Disk::default() };
    let level = Level::new(disk, Some(&[(Resource::Inodes, Amount::Quantity(1000))]));
    assert!(!level.is_short(Resource::Inodes));
    assert!(level.has_recovered(Resource::Inodes));
}
