//! Every type that has commands in `crdt::laws`, under the default of the crate `laws`: eight replicas, long runs, states with
//! gaps, crashes and wrong clocks. Replicas need only converge. `laws.rs` and `named_specs.rs` check their values.
#![expect(deprecated, reason = "`Document` stays supported")]

use std::any::Any;
use std::cell::Cell;
use std::rc::Rc;

use ::laws::spec::Variety;
use ::laws::{Delivery, Replica, Rng, Spec};
use crdt::laws::{Arbitrary, Gen, Nested, Owned, Sent, Site, Subject, Typed};
use crdt::{
    AwSet, BoundedCounter, Counter, Document, DwFlag, EwFlag, Expiring, GCounter, GSet, Hll, Json, List, Log,
    LwwRegister, LwwSet, Map, MaxRegister, MinRegister, MvRegister, Num, PnCounter, RwSet, Seq, ZSet,
};

/// A command is the seed from which the type draws it, and a value is its debug form.
#[derive(Default)]
struct Seeds;

impl Spec for Seeds {
    type Command = u64;
    type Value = String;
    const NAME: &'static str = "seeds";

    fn generate(&self, random: &mut Rng) -> u64 {
        random.u64(..100)
    }

    fn generate_varied(&self, random: &mut Rng, variety: Variety) -> u64 {
        random.u64(..if variety == Variety::Few { 12 } else { 10_000 })
    }
}

/// A [`Subject`] without its type, so that the harness is compiled once.
trait Erased: Any {
    fn copy(&self) -> Box<dyn Erased>;
    fn execute(&mut self, wall_ms: u64, seed: u64) -> Option<Rc<dyn Any>>;
    fn receive(&mut self, delta: &dyn Any);
    fn absorb(&mut self, other: &dyn Any);
    fn restart(&mut self, site: Site);
    fn shown(&self) -> String;
}

impl<T: Subject + 'static> Erased for T {
    fn copy(&self) -> Box<dyn Erased> {
        Box::new(self.clone())
    }

    fn execute(&mut self, wall_ms: u64, seed: u64) -> Option<Rc<dyn Any>> {
        let command = T::Command::arbitrary(&mut Gen::from_size_and_seed(8, seed));
        let (delta, _) = self.run(wall_ms, &command)?;
        Some(Rc::new(delta))
    }

    fn receive(&mut self, delta: &dyn Any) {
        self.apply(delta.downcast_ref().expect("a run has one type"));
    }

    fn absorb(&mut self, other: &dyn Any) {
        self.merge(other.downcast_ref().expect("a run has one type"));
    }

    fn restart(&mut self, site: Site) {
        self.renew(site);
    }

    fn shown(&self) -> String {
        format!("{:?}", self.value())
    }
}

type Start = fn(Site) -> Box<dyn Erased>;

thread_local!(static START: Cell<Option<Start>> = const { Cell::new(None) });

struct Own {
    subject: Box<dyn Erased>,
    wall_ms: u64,
}

impl Clone for Own {
    fn clone(&self) -> Self {
        Self { subject: self.subject.copy(), wall_ms: self.wall_ms }
    }
}

impl Replica for Own {
    type Spec = Seeds;
    type Update = Rc<dyn Any>;

    fn new(replica: u8) -> Self {
        Self { subject: START.get().expect("the test has set its type")(Site { replica, life: 0 }), wall_ms: 0 }
    }

    fn accepts(&self, seed: &u64) -> bool {
        self.subject.copy().execute(self.wall_ms, *seed).is_some()
    }

    fn edit(&mut self, seed: &u64) -> Rc<dyn Any> {
        self.subject.execute(self.wall_ms, *seed).expect("it has accepted the command")
    }

    fn read(&self) -> String {
        self.subject.shown()
    }
}

fn converges(start: Start) {
    START.set(Some(start));
    let restore = |replica, life, backup: &Own| {
        let mut restored = backup.clone();
        restored.subject.restart(Site { replica, life });
        restored
    };
    ::laws::check::<Own>()
        .updates(Delivery::AnyOrder, |own, delta| own.subject.receive(&**delta))
        .states(|own, other| own.subject.absorb(&*other.subject))
        .crashes(Own::clone, restore)
        .skewed_clocks(|own, wall_ms| own.wall_ms = wall_ms)
        .runs(seeds::count(1_000).max(8))
        .run();
}

macro_rules! each {
    ($($name:ident: $type:ty,)*) => {$(
        #[test]
        fn $name() {
            converges(|site| Box::new(<$type>::start(site)));
        }
    )*};
}

each! {
    multi_value_register: Typed<Nested<MvRegister<Site, u8>>>,
    lww_register: Typed<Nested<LwwRegister<Site, u8>>>,
    max_register: Typed<Nested<MaxRegister<Site, u8>>>,
    min_register: Typed<Nested<MinRegister<Site, u8>>>,
    enable_wins_flag: Typed<Nested<EwFlag<Site>>>,
    disable_wins_flag: Typed<Nested<DwFlag<Site>>>,
    add_wins_set: Typed<Nested<AwSet<Site, u8>>>,
    remove_wins_set: Typed<Nested<RwSet<Site, u8>>>,
    lww_set: Typed<Nested<LwwSet<Site, u8>>>,
    sorted_set: Typed<Nested<ZSet<Site, u8>>>,
    counter: Typed<Nested<Counter<Site>>>,
    number: Typed<Nested<Num<Site>>>,
    log: Typed<Nested<Log<Site, u8>>>,
    expiring: Typed<Nested<Expiring<EwFlag<Site>>>>,
    sequence: Typed<Nested<Seq<Site, u8>>>,
    document: Typed<Document<Site>>,
    list: Sent<List<MvRegister<Site, (u64, u8, u8)>>>,
    json: Sent<Json<Site>>,
    map: Sent<Map<u8, EwFlag<Site>>>,
    grow_only_counter: Owned<GCounter<Site>>,
    pn_counter: Owned<PnCounter<Site>>,
    bounded_counter: Owned<BoundedCounter<Site>>,
    grow_only_set: Owned<GSet<u8>>,
    hyperloglog: Owned<Hll>,
}

/// Of equal arrays the first shows, and their order is open until the anchors of all have arrived.
#[test]
fn equal_arrays_show_alike_in_any_order_of_their_deltas() {
    let new = |id| crdt::Replica::<Json>::new(crdt::causal::Minter::once(crdt::ActorId(id)));
    let array = serde_json::json!([{"k": [1]}, 2]);
    for ids in [[1, 2], [2, 1]] {
        let [mut one, mut other] = ids.map(new);
        let deltas = [
            one.try_edit(1, |it| it.key("a").set(array.clone())).unwrap().0,
            one.try_edit(2, |it| it.key("a").set(2)).unwrap().0,
            one.try_edit(3, |it| it.key("a").set(array.clone())).unwrap().0,
            one.try_edit(4, |it| it.key("a").array().insert(0)?.set("new")).unwrap().0,
            other.try_edit(5, |it| it.key("a").set(array.clone())).unwrap().0,
        ];
        let [forwards, backwards] = [[0, 1, 2, 3, 4], [4, 3, 2, 1, 0]].map(|order| {
            let mut third = new(3);
            for at in order {
                third.apply(&deltas[at]).unwrap();
            }
            third.to_value()
        });
        assert_eq!(forwards, backwards);
    }
}

/// A text keeps what a read has found out about its rivals, so each delta is followed by a read.
#[test]
fn equal_texts_show_alike_in_any_order_of_their_deltas() {
    let new = |id| crdt::Replica::<Json>::new(crdt::causal::Minter::once(crdt::ActorId(id)));
    for (ids, typed_at) in [([1, 2], 0), ([1, 2], 1), ([1, 2], 2), ([2, 1], 0), ([2, 1], 1), ([2, 1], 2)] {
        let [mut one, mut other] = ids.map(new);
        let deltas = [
            one.try_edit(1, |it| it.key("a").set_text("ab")).unwrap().0,
            one.try_edit(2, |it| it.key("a").set(2)).unwrap().0,
            one.try_edit(3, |it| it.key("a").set_text("ab")).unwrap().0,
            one.try_edit(4, |it| it.key("a").text().insert(typed_at, "x")).unwrap().0,
            other.try_edit(5, |it| it.key("a").set_text("ab")).unwrap().0,
        ];
        one.apply(&deltas[4]).unwrap();
        for number in 0..5 * 4 * 3 * 2 {
            let (mut third, mut waiting, mut rest) = (new(3), Vec::from_iter(&deltas), number);
            let mut shown = serde_json::Value::Null;
            for count in (1..=waiting.len()).rev() {
                third.apply(waiting.remove(rest % count)).unwrap();
                rest /= count;
                shown = third.to_value();
            }
            assert_eq!(shown, one.to_value(), "actors {ids:?}, typed at {typed_at}, order {number}");
        }
    }
}
