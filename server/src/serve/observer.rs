//! Passes the cluster's changes, and its frames and queries, to the later rooms.

use std::sync::Arc;

use replica::{ByteString, Cluster, ClusterAction, Decisions, NodeId, View};

use crate::admin::sentinel::failover::announce_failover;
use crate::admin::sentinel::roles::apply_ports;
use crate::admin::settings::apply_settings;
use crate::admin::settings::differences::declare_settings;
use crate::admin::users::apply_users;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::queries::{Query, QueryBody};
use crate::cluster::{ClusterState, Observer};
use crate::documents::quotas::handle_usage_news;
use crate::documents::rooms::sharing::handle_room_update;
use crate::feeds::watching::{apply_feeds, handle_feed_news, wake_feed_readers};
use crate::pipeline::Host;
use crate::pubsub::notify::apply_notifications;
use crate::{conflicts, documents, history, moves, pubsub, scripts, types};

impl Observer for Host {
    fn cluster_state(&self) -> &ClusterState {
        &self.cluster
    }

    fn on_decisions(&self, decisions: &Decisions) {
        apply_settings(self, decisions);
        apply_users(self, decisions);
        apply_ports(self, decisions);
        self.buckets.apply(decisions);
        apply_feeds(self, decisions);
        scripts::state(self).functions.apply(decisions);
        conflicts::state(self).seals.apply(decisions);
        self.cross_slot.apply(decisions);
        self.apply_slots(decisions);
        apply_notifications(self, decisions);
    }

    fn after_decisions(&self, cluster: &mut Cluster, out: &mut Vec<ClusterAction>) {
        // The cluster's settings may have changed this node's.
        declare_settings(self, cluster, out);
    }

    fn on_view(&self, before: &View, view: &View, decisions: &Decisions) {
        apply_notifications(self, decisions);
        documents::state(self).rooms.note_new_view();
        pubsub::state(self).tracking.handle_view_change(self.id, before, view);
    }

    fn on_new_coordinators(&self) {
        announce_failover(self);
        wake_feed_readers(self);
    }

    fn on_slot_rules(&self, has_missed: bool) {
        // The others need not know that this node has used old rules.
        if has_missed {
            moves::state(self).strays.suspect_all();
        }
        documents::state(self).rooms.note_new_view();
        wake_feed_readers(self);
    }

    fn on_frame(self: Arc<Self>, from: NodeId, frame: PeerFrame) {
        match frame {
            PeerFrame::Publish(topic, channel, payload) => {
                _ = pubsub::state(&self).channels.publish(topic, &channel, &payload)
            }
            PeerFrame::Interests(news) => self.handle_interest_news(from, news),
            PeerFrame::Conflicts(keys) => conflicts::state(&self).counts.update(from, |count| count.keys = keys),
            PeerFrame::DeviceConflicts(keys) => {
                conflicts::state(&self).counts.update(from, |count| count.of_devices = keys)
            }
            PeerFrame::UsedKeys(hashes) => self.touch_hashes(hashes),
            PeerFrame::Usage(news) => handle_usage_news(&self, from, news),
            PeerFrame::Feed(news) => handle_feed_news(&self, from, news),
            PeerFrame::Room(update) => handle_room_update(&self, from, update),
            _ => {}
        }
    }

    fn on_query(&self, from: NodeId, query: QueryBody) -> Option<QueryBody> {
        match query {
            QueryBody::Ask(id, Query::Cursor { cursor, key }) => Some(QueryBody::Answer(
                id,
                types::state(self).cursors.name(cursor, &key.0).ok().flatten().map(ByteString),
            )),
            QueryBody::Ask(id, Query::KeepCursor { cursor, key, name }) => {
                types::state(self).cursors.adopt(cursor, &key.0, name.map(|name| name.0));
                Some(QueryBody::Answer(id, None))
            }
            QueryBody::Ask(id, Query::Netsplits) => {
                Some(QueryBody::Answer(id, Some(history::netsplits::encoded_records(self))))
            }
            other => scripts::sharing::answer(from, other, self),
        }
    }
}
