//! A claim with `WaitForFirstConsumer` that has no volume yet, and where it can get one.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use api_types::{
    ApiObject, Str,
    core::{Node, PersistentVolumeClaim, PersistentVolumeMode, TopologySelectorTerm},
    storage::StorageClass,
};
use foldhash::fast::RandomState;
use local_volume::image::Kind;
use schema::{LabelSelector, Quantity};

use super::Conflict;
use crate::{
    cache::{Capacities, FreeVolumes, Storage, VolumeInfo, VolumeKey},
    framework::parse_selector,
};

/// The free volumes of one node or zone, smallest first.
type Bucket = BTreeMap<VolumeKey, Arc<VolumeInfo>>;

/// A larger bucket is probably shared by many nodes.
const SMALL_BUCKET: usize = 16;

pub(super) struct DelayedClaim<'a> {
    pub object: &'a Arc<PersistentVolumeClaim>,
    pub size: Quantity,
    /// The node for which a volume is already being provisioned.
    pub selected_node: Option<&'a str>,
    class: &'a StorageClass,
    capacities: Option<Capacities<'a>>,
    selector: Option<LabelSelector>,
    reserved: Option<&'a VolumeInfo>,
    free: Option<&'a FreeVolumes>,
    /// The first suitable volume in each large bucket, so that not every node skips the same unsuitable ones.
    first_suitable: RefCell<HashMap<*const Bucket, Option<&'a VolumeKey>, RandomState>>,
}

impl<'a> DelayedClaim<'a> {
    pub fn new(object: &'a Arc<PersistentVolumeClaim>, class: &'a StorageClass, storage: &'a Storage) -> Self {
        let mut claim = Self {
            object,
            size: object.spec.resources.requests.amount("storage"),
            selected_node: storage.selected_node(object),
            class,
            capacities: storage.capacities(class),
            selector: object.spec.selector.as_ref().map(|selector| parse_selector(Some(selector))),
            reserved: None,
            free: storage.volumes.free(class.name()),
            first_suitable: RefCell::default(),
        };
        let reserved = storage.volumes.reserved_for(object).filter(|volume| {
            volume.class() == class.name() && volume.size() >= claim.size && claim.has_mode_of(volume)
        });
        claim.reserved = reserved.min_by_key(|volume| volume.size());
        claim
    }

    /// Whether every node can get a volume for the claim, so that none needs to be checked.
    pub fn fits_everywhere(&self) -> bool {
        self.has_provisioner()
            && self.class.allowed_topologies.is_empty()
            && self.capacities.is_none()
            && self.selected_node.is_none()
            && self.reserved.is_none()
    }

    /// The volume that is reserved for the claim, or else the smallest free one that the node reaches and that is not
    /// among `chosen`. Unlike upstream, it never lets a new volume be provisioned in place of a reserved one.
    pub fn find_volume(&self, node: &Node, chosen: &[Option<&VolumeInfo>]) -> Result<Option<&'a VolumeInfo>, Conflict> {
        match (self.selected_node, self.reserved) {
            (Some(selected), _) if selected == node.name() => return Ok(None),
            (None, Some(volume)) if volume.is_accessible_from(node) => return Ok(Some(volume)),
            (None, None) => {}
            _ => return Err(Conflict::NoVolumeToBind),
        }
        let is_chosen = |volume: &VolumeInfo| chosen.iter().flatten().any(|other| std::ptr::eq(*other, volume));
        let smallest = self.free.into_iter().flat_map(|free| free.buckets(node)).filter_map(|bucket| {
            let mut volumes = bucket.range(self.search_start(bucket)?..);
            volumes.find(|(_, volume)| self.suits(volume) && !is_chosen(volume) && volume.is_accessible_from(node))
        });
        Ok(smallest.min_by_key(|(key, _)| *key).map(|(_, volume)| &**volume))
    }

    pub fn check_provisioning(&self, node: &Node) -> Result<(), Conflict> {
        let matches = |term: &TopologySelectorTerm| {
            let mut requirements = term.match_label_expressions.iter();
            requirements.all(|label| node.labels().get(&label.key).is_some_and(|value| label.values.contains(value)))
        };
        let topologies = &self.class.allowed_topologies;
        if !self.has_provisioner() || !(topologies.is_empty() || topologies.iter().any(matches)) {
            return Err(Conflict::NoVolumeToBind);
        }
        // Rudder publishes the room only while a claim waits, and only that of nodes which can have its volume.
        if Kind::of_provisioner(&self.class.provisioner).is_some() && self.capacities.is_some_and(Capacities::is_empty)
        {
            return Err(Conflict::NoRoomReported);
        }
        if self.capacities.is_some_and(|capacities| !capacities.have_room(self.size, node)) {
            return Err(Conflict::NotEnoughSpace);
        }
        Ok(())
    }

    pub fn class_name(&self) -> &'a str {
        self.class.name()
    }

    /// Whether any volume or reported capacity exists by which nodes could be scored.
    pub fn has_known_capacity(&self) -> bool {
        self.capacities.is_some() || self.reserved.is_some() || self.free.is_some()
    }

    /// The capacity from which the volume would be provisioned, if the driver reports it.
    pub fn capacity_for(&self, node: &Node) -> Option<Quantity> {
        self.capacities?.largest(self.size, node)
    }

    fn has_provisioner(&self) -> bool {
        !matches!(self.class.provisioner.as_str(), "" | "kubernetes.io/no-provisioner")
    }

    /// No volume before this key suits the claim.
    fn search_start(&self, bucket: &'a Bucket) -> Option<&'a VolumeKey> {
        if bucket.len() <= SMALL_BUCKET {
            return bucket.keys().find(|(size, _)| *size >= self.size);
        }
        *self.first_suitable.borrow_mut().entry(bucket).or_insert_with(|| {
            bucket.range((self.size, Str::default())..).find(|(_, volume)| self.suits(volume)).map(|(key, _)| key)
        })
    }

    /// Whether a free volume of the right class and size can be bound to the claim.
    fn suits(&self, volume: &VolumeInfo) -> bool {
        self.has_mode_of(volume)
            && self.object.spec.access_modes.iter().all(|mode| volume.object.spec.access_modes.contains(mode))
            && self.selector.as_ref().is_none_or(|selector| volume.object.labels().matches(selector))
    }

    /// Compares the volume mode and the attributes class.
    fn has_mode_of(&self, volume: &VolumeInfo) -> bool {
        let offered = &volume.object.spec;
        let requested = &self.object.spec;
        let is_block = |mode: &Option<PersistentVolumeMode>| *mode == Some(PersistentVolumeMode::Block);
        is_block(&offered.volume_mode) == is_block(&requested.volume_mode)
            && offered.volume_attributes_class_name.as_deref().unwrap_or_default()
                == requested.volume_attributes_class_name.as_deref().unwrap_or_default()
    }
}
