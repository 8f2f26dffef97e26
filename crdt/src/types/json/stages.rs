//! Edits in several stages, each of which needs the state after those before it.

use std::borrow::Cow;

use causal::{Actor, CausalContext};

use crate::types::json::Json;
use crate::types::json::places::Change;
use crate::{DotStore as _, Edit, Error};

/// The delta of one stage.
pub(super) struct Staged<A: Actor> {
    delta: Json<A>,
    context: CausalContext<A>,
}

impl<A: Actor> Staged<A> {
    pub(super) fn apply_to(&self, value: &mut Json<A>) {
        value.join_delta(&value.dots().minus(&self.context), &self.delta, &self.context);
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Runs a change on another value. It mints this edit's dots, and is no part of this edit yet.
    pub(super) fn apart(&mut self, value: &Json<A>, change: &mut Change<'_, A>) -> Result<Staged<A>, Error<A>> {
        let mut delta = Json::default();
        let outer = std::mem::take(&mut self.session.context);
        let outcome =
            change(&mut Edit { base: Some(value), delta: &mut delta, session: self.session, depth: self.depth });
        let context = std::mem::replace(&mut self.session.context, outer);
        outcome.map(|()| Staged { delta, context })
    }
}

pub(super) struct Stages<'e, A: Actor> {
    pub(super) edit: Edit<'e, Json<A>>,
    state: Cow<'e, Json<A>>,
    /// The last stage, until the state is needed. So an edit of one stage does not copy the document.
    unapplied: Option<Staged<A>>,
}

impl<'e, A: Actor> Stages<'e, A> {
    pub(super) fn new(edit: Edit<'e, Json<A>>, state: &'e Json<A>) -> Self {
        Self { edit, state: Cow::Borrowed(state), unapplied: None }
    }

    pub(super) fn run(&mut self, change: &mut Change<'_, A>) -> Result<(), Error<A>> {
        if let Some(stage) = self.unapplied.take() {
            stage.apply_to(self.state.to_mut());
        }
        let stage = self.edit.apart(&self.state, change)?;
        if !stage.context.is_empty() {
            self.edit.delta.group(&self.edit.session.context, &stage.delta, &stage.context);
            self.edit.session.context.union(&stage.context);
            self.unapplied = Some(stage);
        }
        Ok(())
    }
}
