//! Transfers that are cancelled halfway leave nothing behind, or else what a later call needs to go on.

use std::fs::{self, File};
use std::io::{self, Cursor};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use waystation::client::{Client, Error, Identity, Message, OutgoingFile};

use super::{client, clients, ended, mail, options};
use crate::support::tcp_proxy::TcpProxy;
use crate::support::{TestNode, until};

/// No connection carries the whole video, so a transfer that begins again stalls again.
const STALL_BYTES: usize = 3_800_000;

/// Alice reaches the node through a proxy, and Bob directly.
struct Scene {
    node: TestNode,
    proxy: TcpProxy,
    identity: Identity,
    bob: Client,
    folder: TempDir,
    video: Vec<u8>,
}

impl Scene {
    async fn new() -> Self {
        let node = TestNode::start(&[]).await;
        let proxy = TcpProxy::start(&[node.public]).await;
        let [bob] = clients(node.public);
        let mut video = vec![0; 4_000_000];
        rand::fill(&mut video[..]);
        proxy.stall_after(STALL_BYTES);
        Self { node, proxy, identity: Identity::generate().unwrap(), bob, folder: TempDir::new().unwrap(), video }
    }

    /// Returns a client that knows nothing of the earlier ones, as in a new process.
    fn alice(&self) -> Client {
        Client::new(self.identity.clone(), options(&[self.proxy.address]))
    }

    async fn alice_on_new_line(&self) -> (Client, TcpProxy) {
        let line = TcpProxy::start(&[self.node.public]).await;
        line.stall_after(STALL_BYTES);
        (Client::new(self.identity.clone(), options(&[line.address])), line)
    }

    fn file(&self) -> OutgoingFile {
        OutgoingFile::new("video", self.video.clone())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.folder).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    async fn upload_stalls(&self) {
        until("the upload stalls", || self.proxy.has_stalled() && self.node.count_blobs() == 14).await;
    }

    /// Has Bob send the video, and returns its message.
    async fn video_for(&self, alice: &Client) -> Message {
        ended(self.bob.send_file(alice.id(), self.file())).await.unwrap();
        ended(alice.inbox().next()).await.unwrap()
    }

    async fn bobs_file(&self) -> Vec<u8> {
        let message = ended(self.bob.inbox().next()).await.unwrap();
        let data = ended(self.bob.download(&message).unwrap().bytes()).await.unwrap();
        assert_eq!(mail(&self.bob).await.len(), 1);
        data
    }
}

/// Drops `work` once `moment` has come.
async fn cancel<T>(work: impl Future<Output = Result<T, Error>>, moment: impl Future<Output = ()>) {
    tokio::select! {
        result = work => panic!("it has ended too early, with {:?}", result.err()),
        () = moment => {}
    }
}

fn make_old(path: &Path) {
    File::create(path).unwrap().set_modified(SystemTime::now() - Duration::from_secs(31 * 86_400)).unwrap();
}

#[tokio::test]
async fn a_cancelled_upload_is_withdrawn_as_soon_as_the_relay_can_be_reached() {
    let scene = Scene::new().await;
    let alice = scene.alice();
    cancel(alice.send_file(scene.bob.id(), scene.file()), scene.upload_stalls()).await;
    until("the upload is withdrawn", || scene.node.count_blobs() == 0).await;

    let outage = async {
        scene.upload_stalls().await;
        scene.proxy.disconnect();
    };
    cancel(alice.send_file(scene.bob.id(), scene.file()), outage).await;
    scene.proxy.forward_to(&[scene.node.public]);
    until("the upload is withdrawn", || scene.node.count_blobs() == 0).await;
}

#[tokio::test]
async fn a_client_that_closes_withdraws_its_upload() {
    let scene = Scene::new().await;
    let alice = scene.alice();
    let closing = async {
        scene.upload_stalls().await;
        ended(alice.close()).await;
    };
    let (sent, ()) = tokio::join!(ended(alice.send_file(scene.bob.id(), scene.file())), closing);
    assert!(matches!(sent, Err(Error::Closed)), "{sent:?}");
    until("the upload is withdrawn", || scene.node.count_blobs() == 0).await;
}

#[tokio::test]
async fn a_stored_file_is_not_kept_for_a_recipient_whose_message_is_cancelled() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "2")]).await;
    let alice = client(options(&[node.public]).wait_for_room(true));
    let [bob] = clients(node.public);
    ended(alice.send(bob.id(), "This fills her share")).await.unwrap();
    let is_finished = until("a chunk and the manifest are stored", || node.count_blobs() == 3);
    cancel(alice.send_file(bob.id(), OutgoingFile::new("note", "text")), is_finished).await;
    until("the file is withdrawn", || node.count_blobs() == 1).await;

    let [carol] = clients(node.public);
    let both = [bob.id(), carol.id()];
    let carol_has_it = async { assert!(ended(carol.inbox().next()).await.is_ok()) };
    cancel(alice.send_file_to_many(&both, OutgoingFile::new("note", "text")), carol_has_it).await;
    assert_eq!(mail(&carol).await.len(), 1);
    until("nothing is kept for Bob", || node.count_blobs() == 1).await;
}

#[tokio::test]
async fn another_client_continues_an_upload_from_its_checkpoint() {
    for is_on_disk in [false, true] {
        let scene = Scene::new().await;
        fs::write(scene.path("video"), &scene.video).unwrap();
        let file = || {
            let file = if is_on_disk { OutgoingFile::open(scene.path("video")).unwrap() } else { scene.file() };
            file.checkpoint(scene.path("checkpoint"))
        };
        let first = scene.alice();
        cancel(first.send_file(scene.bob.id(), file()), scene.upload_stalls()).await;
        ended(first.close()).await;

        let (second, line) = scene.alice_on_new_line().await;
        ended(second.send_file(scene.bob.id(), file())).await.unwrap();
        assert!(scene.bobs_file().await == scene.video && !line.has_stalled());
        assert_eq!((scene.node.count_blobs(), scene.names()), (0, vec!["video".to_owned()]));
    }
}

#[tokio::test]
async fn the_upload_of_a_checkpoint_is_withdrawn_on_request_or_for_another_file() {
    for is_replaced in [false, true] {
        let scene = Scene::new().await;
        let alice = scene.alice();
        let path = scene.path("checkpoint");
        cancel(alice.send_file(scene.bob.id(), scene.file().checkpoint(&path)), scene.upload_stalls()).await;
        if is_replaced {
            let shorter = OutgoingFile::new("video", "shorter").checkpoint(&path);
            ended(alice.send_file(scene.bob.id(), shorter)).await.unwrap();
            assert_eq!(scene.bobs_file().await, b"shorter");
        } else {
            ended(alice.withdraw_checkpoint(&path)).await.unwrap();
        }
        until("the upload is withdrawn", || scene.node.count_blobs() == 0).await;
        assert!(scene.names().is_empty());
    }
}

#[tokio::test]
async fn a_checkpoint_replaces_no_other_file_and_serves_no_stream() {
    let scene = Scene::new().await;
    let alice = scene.alice();
    let path = scene.path("letter");
    fs::write(&path, "Dear Bob").unwrap();
    let sent = ended(alice.send_file(scene.bob.id(), scene.file().checkpoint(&path))).await;
    assert!(matches!(sent, Err(Error::Write(_))), "{sent:?}");
    assert!(matches!(ended(alice.withdraw_checkpoint(&path)).await, Err(Error::Write(_))));
    assert_eq!(fs::read(&path).unwrap(), b"Dear Bob");

    let stream = OutgoingFile::from_reader("stream", Cursor::new("text")).checkpoint(scene.path("checkpoint"));
    assert!(matches!(ended(alice.send_file(scene.bob.id(), stream)).await, Err(Error::Invalid(_))));
}

#[tokio::test]
async fn another_client_continues_a_download_and_leaves_only_the_whole_file() {
    let scene = Scene::new().await;
    let first = scene.alice();
    let message = scene.video_for(&first).await;
    let path = scene.path("video");
    fs::write(&path, "an older version").unwrap();
    make_old(&scene.path(&format!(".waystation-{}.download", "0".repeat(32))));
    make_old(&scene.path(".waystation-notes.download"));
    // With this many chunks, the first ones are synced before the one that stalls is asked for.
    let stalls = until("the download stalls", || scene.proxy.has_stalled());
    cancel(first.download(&message).unwrap().save(&path), stalls).await;
    assert_eq!(fs::read(&path).unwrap(), b"an older version");

    let (second, line) = scene.alice_on_new_line().await;
    ended(second.download(&message).unwrap().save(&path)).await.unwrap();
    assert!(fs::read(&path).unwrap() == scene.video && !line.has_stalled());
    let mut names = scene.names();
    names.sort();
    assert_eq!(names, [".waystation-notes.download", "video"]);
}

#[tokio::test]
async fn a_download_that_is_gone_leaves_no_part_and_never_reads_as_whole() {
    let scene = Scene::new().await;
    let alice = scene.alice();
    let message = scene.video_for(&alice).await;
    let stalls = until("the download stalls", || scene.proxy.has_stalled());
    cancel(alice.download(&message).unwrap().save(scene.path("video")), stalls).await;
    assert_eq!(scene.names().len(), 1);
    ended(scene.bob.withdraw(message.attachment.as_ref().unwrap().id)).await.unwrap();

    let alice = scene.alice();
    assert!(ended(alice.download(&message).unwrap().save(scene.path("video"))).await.unwrap_err().is_gone());
    assert!(scene.names().is_empty());
    let mut reader = alice.download(&message).unwrap().into_reader();
    for _ in 0..2 {
        let error: io::Error = ended(reader.read_to_end(&mut Vec::new())).await.unwrap_err();
        assert!(error.downcast::<Error>().unwrap().is_gone());
    }
}

#[tokio::test]
async fn a_file_of_any_size_is_read_or_saved_also_twice_at_once() {
    let scene = Scene::new().await;
    scene.proxy.stall_after(usize::MAX);
    let alice = scene.alice();
    let path = scene.path("file");
    for size in [0, 1, 256 * 1024, 700_000] {
        let data = &scene.video[..size];
        ended(scene.bob.send_file(alice.id(), OutgoingFile::new("file", data.to_vec()))).await.unwrap();
        let message = ended(alice.inbox().next()).await.unwrap();
        let download = || alice.download(&message).unwrap();
        let mut read = Vec::new();
        ended(download().into_reader().read_to_end(&mut read)).await.unwrap();
        // A program can save in a task of its own.
        let other = tokio::spawn(download().save(path.clone()));
        ended(download().save(&path)).await.unwrap();
        ended(other).await.unwrap().unwrap();
        assert!(read == data && fs::read(&path).unwrap() == data && scene.names() == ["file"]);
        assert!(matches!(ended(download().save(scene.path("no/folder"))).await, Err(Error::Write(_))));
        mail(&alice).await;
    }
}
