//! The API for applications that embed a node: requests to the replicas, from any thread.

use std::sync::Arc;

use replica::{
    Answer, Application, ByteString, Failure, Mapped, Operation, PartitionId, Quorum, Read, Request, Service, Step,
    Sweep, Write,
};

use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::cluster::slots::rules::{ONLY_SLOT, keyslot};
use crate::pipeline::group::call::{self, Call};
use crate::scripts::map_reduce::{Job, What, run_job};
use crate::serve::node::Node;

impl Node {
    /// Executes an application's command on this node's cluster.
    ///
    /// ```
    /// use clap::Parser as _;
    /// use replica::{Answer, Application, Ask, CellId, Next, Operation, Quorum, Write};
    ///
    /// /// Counts visits.
    /// struct Visits;
    ///
    /// impl Application for Visits {
    ///     type Command = String;
    ///     type Reply = Option<i64>;
    ///
    ///     fn begin(&self, page: &String) -> Vec<Ask> {
    ///         vec![Ask::key(page.as_bytes(), Operation::Write(Write::Increment(CellId::value(), 1)))]
    ///     }
    ///
    ///     fn proceed(&self, _: &String, answers: Vec<Answer>) -> Next<Option<i64>> {
    ///         let written = answers.into_iter().find_map(|answer| match answer {
    ///             Answer::Written(written) => written.number,
    ///             _ => None,
    ///         });
    ///         Next::Reply(written)
    ///     }
    /// }
    ///
    /// #[derive(clap::Parser)]
    /// struct Flags {
    ///     #[command(flatten)]
    ///     serve: server::ServeOptions,
    /// }
    ///
    /// let flags = Flags::parse_from(["visits", "--in-memory", "--listen", "127.0.0.1:0"]);
    /// let running = server::Node::start(flags.serve)?;
    /// let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// let visit = || runtime.block_on(running.node.run(&Visits, "index".to_owned(), Quorum::default()));
    /// assert_eq!((visit(), visit()), (Some(1), Some(2)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn run<A: Application>(&self, application: &A, command: A::Command, quorum: Quorum) -> A::Reply {
        let partition_of: fn(&[u8]) -> PartitionId = match self.host.slots.are_one() {
            true => |_| PartitionId::of_slot(ONLY_SLOT),
            false => |key| PartitionId::of_slot(keyslot(key)),
        };
        let mut service = Service::new(application, partition_of);
        let mut step = service.command(0, command, quorum);
        loop {
            let requests = match step {
                Step::Done(_, reply) => return reply,
                Step::Ask(requests) => requests,
                Step::Wait => unreachable!("every request of the last step was answered"),
            };
            // Without a pass, the requests are refused.
            let _pass =
                self.host.pass(&Footprint::Keys(requests.iter().map(|(_, it)| it.key.clone()).collect()), None).await;
            // Send all requests before waiting for the first.
            let waiting: Vec<_> = requests.into_iter().map(|(id, request)| (id, self.send_tagged(request))).collect();
            step = Step::Wait;
            for (id, answer) in waiting {
                step = service.answered(id, answer.await);
            }
        }
    }

    /// Runs the application's procedure at the key's coordinator: see [`Procedures::call`](replica::Procedures::call).
    /// In [`Node::run`], `Write::Call` does the same, and `Read::Call` corresponds to [`Node::look`].
    ///
    /// ```
    /// use std::sync::Arc;
    ///
    /// use clap::Parser as _;
    /// use replica::{Answer, Application, Ask, Failure, Keys, Next, Operation, Procedures, Quorum, Read, Write};
    /// use server::Node;
    ///
    /// /// Reserves seats, first come first served.
    /// #[derive(Debug)]
    /// struct Seats;
    ///
    /// impl Procedures for Seats {
    ///     fn call(&self, who: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
    ///         if keys.digest(b"12A")? != 0 {
    ///             return Ok(b"taken".to_vec());
    ///         }
    ///         keys.write(b"12A", &Write::Set(who.to_vec()))?;
    ///         Ok(b"yours".to_vec())
    ///     }
    ///
    ///     fn look(&self, _: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
    ///         Ok(if keys.digest(b"12A")? == 0 { b"free".to_vec() } else { b"taken".to_vec() })
    ///     }
    /// }
    ///
    /// /// Says whether a seat is taken.
    /// struct Plan;
    ///
    /// impl Application for Plan {
    ///     type Command = &'static [u8];
    ///     type Reply = Vec<u8>;
    ///
    ///     fn begin(&self, seat: &&'static [u8]) -> Vec<Ask> {
    ///         vec![Ask::key(*seat, Operation::Read(Read::Call(Vec::new().into())))]
    ///     }
    ///
    ///     fn proceed(&self, _: &&'static [u8], answers: Vec<Answer>) -> Next<Vec<u8>> {
    ///         match answers.into_iter().next() {
    ///             Some(Answer::Found(found)) => Next::Reply(found.said.0),
    ///             other => panic!("{other:?}"),
    ///         }
    ///     }
    /// }
    ///
    /// #[derive(clap::Parser)]
    /// struct Flags {
    ///     #[command(flatten)]
    ///     serve: server::ServeOptions,
    /// }
    ///
    /// let flags = Flags::parse_from(["seats", "--in-memory", "--listen", "127.0.0.1:0"]);
    /// let node = Node::start_with(flags.serve, Arc::new(Seats))?.node;
    /// let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// runtime.block_on(async {
    ///     assert_eq!(node.look(b"12A", Vec::new()).await?, b"free");
    ///     assert_eq!(node.call(b"12A", b"ann".to_vec()).await?, b"yours");
    ///     assert_eq!(node.call(b"12A", b"bob".to_vec()).await?, b"taken");
    ///     assert_eq!(node.run(&Plan, b"12A", Quorum::default()).await, b"taken");
    ///     Ok::<_, Failure>(())
    /// }).unwrap();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The [`Failure`].
    pub async fn call(&self, key: &[u8], call: impl Into<ByteString>) -> Result<Vec<u8>, Failure> {
        self.call_procedure(key, Operation::Write(Write::Call(call.into()))).await
    }

    /// Runs the application's read-only procedure at the key's coordinator: see
    /// [`Procedures::look`](replica::Procedures::look).
    ///
    /// # Errors
    /// The [`Failure`].
    pub async fn look(&self, key: &[u8], call: impl Into<ByteString>) -> Result<Vec<u8>, Failure> {
        self.call_procedure(key, Operation::Read(Read::Call(call.into()))).await
    }

    async fn call_procedure(&self, key: &[u8], operation: Operation) -> Result<Vec<u8>, Failure> {
        let _pass = self.host.pass(&Footprint::Keys(vec![key.to_vec()]), None).await;
        match self.send_tagged(Request::new(self.host.slots.partition_of(key), key, operation)).await {
            Answer::Written(written) => Ok(written.said.0),
            Answer::Found(found) => Ok(found.said.0),
            Answer::Failed(why) => Err(why),
            _ => Err(Failure::NotUnderstood),
        }
    }

    /// Sends an application's request. Its calls are tagged, to distinguish them from the node's own commands.
    fn send_tagged(&self, mut request: Request) -> impl Future<Output = Answer> + Send + use<> {
        let has_rule =
            self.host.slots.version() > 0 || self.host.slots.known().rules().bucket_of(&request.key).is_some();
        if has_rule && !request.key.is_empty() {
            request.partition = self.host.slots.partition_of_stored(&request.key);
        }
        let mut is_call = false;
        if let Operation::Write(Write::Call(call)) | Operation::Read(Read::Call(call)) = &mut request.operation {
            *call = Call::Own(std::mem::take(call)).encode();
            is_call = true;
        }
        let answer = self.host.ask(request);
        async move {
            let mut answer = answer.await;
            let reply = match &mut answer {
                Answer::Written(written) if is_call => &mut written.said,
                Answer::Found(found) if is_call => &mut found.said,
                _ => return answer,
            };
            match call::decode_reply(&reply.0) {
                Reply::Bulk(own) => *reply = ByteString(own.to_vec()),
                _ => return Answer::Failed(Failure::NotUnderstood),
            }
            answer
        }
    }

    /// Runs the application's map and reduce over every key of the cluster: see
    /// [`Procedures::map`](replica::Procedures::map). Dropping the future stops further requests.
    ///
    /// ```
    /// use std::sync::Arc;
    ///
    /// use clap::Parser as _;
    /// use replica::{ByteString, CellId, CellKind, Failure, Keys, Mapped, Procedures, Read, Write};
    /// use server::Node;
    ///
    /// /// Counts words, with one key per word.
    /// #[derive(Debug)]
    /// struct Words;
    ///
    /// impl Procedures for Words {
    ///     fn call(&self, word: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
    ///         keys.write(word, &Write::Increment(CellId::value(), 1))?;
    ///         Ok(Vec::new())
    ///     }
    ///
    ///     fn map(&self, _: &[u8], word: &[u8], _: CellKind, keys: &mut Keys<'_, '_>) -> Result<Mapped, Failure> {
    ///         let found = keys.read(word, &Read::Cells(vec![CellId::value()]))?;
    ///         let said = found.cell(&CellId::value()).map_or(0, |cell| crdt::reading::tallies(&cell.live).value().whole());
    ///         Ok(vec![(vec![word.len() as u8].into(), said.to_le_bytes().to_vec().into())])
    ///     }
    ///
    ///     fn reduce(&self, _: &[u8], _: &[u8], one: ByteString, other: ByteString) -> Result<ByteString, Failure> {
    ///         let number = |bytes: &ByteString| bytes.0.first_chunk().map_or(0, |bytes| i64::from_le_bytes(*bytes));
    ///         Ok((number(&one) + number(&other)).to_le_bytes().to_vec().into())
    ///     }
    /// }
    ///
    /// #[derive(clap::Parser)]
    /// struct Flags {
    ///     #[command(flatten)]
    ///     serve: server::ServeOptions,
    /// }
    ///
    /// let flags = Flags::parse_from(["words", "--in-memory", "--listen", "127.0.0.1:0"]);
    /// let node = Node::start_with(flags.serve, Arc::new(Words))?.node;
    /// let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// let by_length = runtime.block_on(async {
    ///     for word in ["to", "be", "or", "not", "to", "be"] {
    ///         node.call(word.as_bytes(), word.as_bytes()).await?;
    ///     }
    ///     node.sweep("by length", |_| {}).await
    /// });
    /// let by_length: Vec<_> = by_length.unwrap().into_iter().map(|(length, said)| (length.0[0], said.0[0])).collect();
    /// assert_eq!(by_length, [(2, 5), (3, 1)]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The [`Failure`] that ended it.
    pub async fn sweep(
        self: &Arc<Self>,
        job: impl Into<ByteString>,
        on_progress: impl FnMut(&Sweep),
    ) -> Result<Mapped, Failure> {
        let job = Job { pattern: None, what: What::Own(job.into()) };
        let sweep = run_job(&self.host, &job, replica::Namespace::default(), on_progress).await?;
        Ok(sweep.results().map(|(name, value)| (name.clone(), value.clone())).collect())
    }
}
