//! Minimum-cost maximum flow.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// An arc. Its reverse arc has the index `number ^ 1`.
#[derive(Clone, Copy, Debug)]
struct Arc {
    to_vertex: u32,
    free_capacity: u32,
    cost: i32,
}

/// A network; costs are not negative.
#[derive(Debug)]
pub(super) struct Flow {
    arcs: Vec<Arc>,
    /// By vertex, the indexes of the arcs that leave it.
    outgoing_arcs: Vec<Vec<u32>>,
    /// By vertex, the offset that keeps reduced costs from being negative.
    potential: Vec<i32>,
}

impl Flow {
    pub(super) fn new(vertices: usize) -> Self {
        Self { arcs: Vec::new(), outgoing_arcs: vec![Vec::new(); vertices], potential: vec![0; vertices] }
    }

    /// Adds an arc, and returns its index.
    pub(super) fn add_arc(&mut self, from: usize, to: usize, capacity: u32, cost: i32) -> usize {
        assert!(cost >= 0, "costs are not negative");
        let number = self.arcs.len();
        self.arcs.push(Arc { to_vertex: to as u32, free_capacity: capacity, cost });
        self.arcs.push(Arc { to_vertex: from as u32, free_capacity: 0, cost: -cost });
        self.outgoing_arcs[from].push(number as u32);
        self.outgoing_arcs[to].push(number as u32 + 1);
        number
    }

    /// The flow through an arc.
    pub(super) fn flow_through(&self, arc: usize) -> u32 {
        self.arcs[arc ^ 1].free_capacity
    }

    /// Computes the maximum flow, augmenting along all cheapest paths at once. (Primal-dual: Ford and Fulkerson 1962;
    /// Dinic's levels within one cost.)
    pub(super) fn run(&mut self, source: usize, sink: usize) {
        while let Some(distance) = self.distances(source, sink) {
            self.potential.iter_mut().zip(distance).for_each(|(potential, distance)| *potential += distance);
            while let Some(level) = self.levels(source, sink) {
                let mut next = vec![0; self.outgoing_arcs.len()];
                while self.send(source, sink, u32::MAX, &level, &mut next) > 0 {}
            }
        }
    }

    fn reduced_cost(&self, from: usize, arc: Arc) -> i32 {
        arc.cost + self.potential[from] - self.potential[arc.to_vertex as usize]
    }

    fn arcs_from(&self, vertex: usize) -> impl Iterator<Item = Arc> + '_ {
        self.outgoing_arcs[vertex].iter().map(|number| self.arcs[*number as usize])
    }

    /// Returns whether the cost is minimal: no arc with spare capacity has a negative reduced cost.
    pub(super) fn is_cheapest(&self) -> bool {
        let is_optimal = |vertex: usize, arc: Arc| arc.free_capacity == 0 || self.reduced_cost(vertex, arc) >= 0;
        (0..self.potential.len()).all(|vertex| self.arcs_from(vertex).all(|arc| is_optimal(vertex, arc)))
    }

    /// The reduced cost of the cheapest path to each vertex, capped at that of the sink.
    fn distances(&self, source: usize, sink: usize) -> Option<Vec<i32>> {
        let mut distance = vec![i32::MAX; self.outgoing_arcs.len()];
        let mut queue = BinaryHeap::from([Reverse((0, source))]);
        distance[source] = 0;
        while let Some(Reverse((so_far, vertex))) = queue.pop() {
            if so_far > distance[vertex] {
                continue;
            }
            if vertex == sink {
                break; // greater distances are capped at that of the sink
            }
            for arc in self.arcs_from(vertex) {
                let to = arc.to_vertex as usize;
                let cost = so_far + self.reduced_cost(vertex, arc);
                if arc.free_capacity > 0 && cost < distance[to] {
                    distance[to] = cost;
                    queue.push(Reverse((cost, to)));
                }
            }
        }
        let most = distance[sink];
        (most < i32::MAX).then(|| distance.into_iter().map(|cost| cost.min(most)).collect())
    }

    fn is_tight(&self, from: usize, arc: Arc) -> bool {
        arc.free_capacity > 0 && self.reduced_cost(from, arc) == 0
    }

    /// The distance of each vertex from the source, in arcs of zero reduced cost.
    fn levels(&self, source: usize, sink: usize) -> Option<Vec<u32>> {
        let mut level = vec![u32::MAX; self.outgoing_arcs.len()];
        let mut queue = std::collections::VecDeque::from([source]);
        level[source] = 0;
        while let Some(vertex) = queue.pop_front() {
            for arc in self.arcs_from(vertex) {
                let to = arc.to_vertex as usize;
                if level[to] == u32::MAX && self.is_tight(vertex, arc) {
                    level[to] = level[vertex] + 1;
                    queue.push_back(to);
                }
            }
        }
        (level[sink] < u32::MAX).then_some(level)
    }

    /// Sends up to `max_flow` from a vertex to the sink, and returns the amount sent. Recurses once per level.
    fn send(&mut self, vertex: usize, sink: usize, max_flow: u32, level: &[u32], next: &mut [usize]) -> u32 {
        if vertex == sink {
            return max_flow;
        }
        while let Some(number) = self.outgoing_arcs[vertex].get(next[vertex]).copied() {
            let arc = self.arcs[number as usize];
            let to = arc.to_vertex as usize;
            if level[to] == level[vertex] + 1 && self.is_tight(vertex, arc) {
                let sent = self.send(to, sink, max_flow.min(arc.free_capacity), level, next);
                if sent > 0 {
                    self.arcs[number as usize].free_capacity -= sent;
                    self.arcs[number as usize ^ 1].free_capacity += sent;
                    return sent;
                }
            }
            next[vertex] += 1;
        }
        0
    }
}
