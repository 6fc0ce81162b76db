//! `holdfast artifact …`: manages the firmware images that jobs deliver to devices.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use actors::id::ImageId;
use bytes::Bytes;
use clap::{Args, Subcommand};
use http_body::{Frame, SizeHint};
use node_api::artifacts::{ArtifactUploadParams, ArtifactView, LinkBody};
use node_api::client::{ApiClient, ApiResponse};
use serde_json::{json, Value};
use sha2::{Digest as _, Sha256};

use super::device::{client, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode, ProgressLine};
use super::value_parsers;

/// Block size for reading and uploading.
const BLOCK_BYTES: usize = 256 << 10;
/// How long to wait for other nodes to replicate an image.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const REPLICATION_POLL: Duration = Duration::from_millis(500);
/// Minimum length of an abbreviated digest.
const DIGITS_MIN: usize = 6;

#[derive(Subcommand, Clone, Debug)]
pub enum ArtifactCommand {
    /// Upload a firmware image and replicate it to every node
    #[command(
        after_help = "Examples:\n  holdfast artifact create pump-2.4.1.bin --dir /tmp/hf\n  holdfast artifact create \
             build/image.bin --name 'pump 2.4.1'"
    )]
    #[command(alias = "add")]
    Create {
        /// The image file, at most 2 GiB
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// Display name [default: the file name]
        #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List images, newest first
    #[command(after_help = "Example:\n  holdfast artifact list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Show an image and the number of nodes that store it
    #[command(after_help = "Example:\n  holdfast artifact show pump-2.4.1.bin --dir /tmp/hf")]
    Show(ArtifactRefArgs),
    /// Print an expiring download link that needs no token
    #[command(after_help = "Example:\n  curl -O \"$(holdfast artifact link pump-2.4.1.bin --for 1h --dir /tmp/hf)\"")]
    Link {
        #[command(flatten)]
        one: ArtifactRefArgs,
        /// Validity period of the link, 1m to 90d
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = life)]
        life: Duration,
    },
    /// Delete an image from every node; devices can no longer download it
    #[command(after_help = "Example:\n  holdfast artifact delete pump-2.4.1.bin --dir /tmp/hf")]
    #[command(alias = "remove")]
    Delete(ArtifactRefArgs),
}

#[derive(Args, Clone, Debug)]
pub struct ArtifactRefArgs {
    /// The image's digest (sha256:…), a digest prefix of at least 6 digits, or its name
    #[arg(value_name = "SHA|NAME", value_parser = value_parsers::trimmed)]
    artifact: String,
    #[command(flatten)]
    target: ClusterTarget,
}

fn life(text: &str) -> Result<Duration, String> {
    let life = actors::wire::duration::parse(text)?;
    if (Duration::from_secs(60)..=Duration::from_secs(90 * 24 * 3600)).contains(&life) {
        Ok(life)
    } else {
        Err("must be between 1m and 90d".into())
    }
}

/// Runs an artifact subcommand.
pub async fn run(command: ArtifactCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        ArtifactCommand::Create { file, name, target } => add(&file, name, &target, output).await,
        ArtifactCommand::List(target) => {
            let list = client(&target)?.list_artifacts().await?;
            output.print(&list.raw, || show(&list.body.items));
            Ok(())
        }
        ArtifactCommand::Show(one) => {
            let (artifact, raw) = find(&one).await?;
            output.print(&raw, || show(&[artifact]));
            Ok(())
        }
        ArtifactCommand::Link { one, life } => {
            let (ArtifactView { artifact: id, .. }, _) = find(&one).await?;
            let body = LinkBody {
                ttl_secs: Some(life.as_secs()),
            };
            let link = client(&one.target)?.create_artifact_link(&id, &body).await?;
            output.print_line(&link.raw, &link.body.url);
            Ok(())
        }
        ArtifactCommand::Delete(one) => {
            let (ArtifactView { artifact: id, name, .. }, _) = find(&one).await?;
            client(&one.target)?.delete_artifact(&id).await?;
            match output {
                OutputMode::Json => output::json(&json!({ "artifact": id, "name": name, "removed": true })),
                OutputMode::Table => output::line(&format!("deleted {name}; devices can no longer download it")),
            }
            Ok(())
        }
    }
}

/// The nodes that store the image, such as `2 of 3`.
fn replicas(artifact: &ArtifactView) -> String {
    format!("{} of {}", artifact.copies, artifact.nodes)
}

fn show(artifacts: &[ArtifactView]) {
    let row = |artifact: &ArtifactView| {
        vec![
            artifact.name.clone(),
            artifact.size.to_string(),
            replicas(artifact),
            artifact.added_at.clone(),
            artifact.artifact.clone(),
        ]
    };
    output::table(
        &["name", "bytes", "nodes", "added", "artifact"],
        artifacts.iter().map(row).collect(),
    );
}

/// Resolves a name or digest prefix to exactly one image. Also returns the image as the node sent it.
async fn find(one: &ArtifactRefArgs) -> Result<(ArtifactView, Value), CliError> {
    let list = client(&one.target)?.list_artifacts().await?;
    let reference = one.artifact.as_str();
    let digits = reference
        .strip_prefix("sha256:")
        .unwrap_or(reference)
        .to_ascii_lowercase();
    let is_digits = digits.len() >= DIGITS_MIN && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_match = |item: &ArtifactView| {
        let id = item.artifact.strip_prefix("sha256:");
        item.name == reference || is_digits && id.is_some_and(|id| id.starts_with(&digits))
    };
    let items = list.body.items.iter().zip(list.raw_items());
    let found: Vec<(&ArtifactView, &Value)> = items.filter(|(item, _)| is_match(item)).collect();
    match found[..] {
        [(item, raw)] => Ok((item.clone(), raw.clone())),
        [] => Err(CliError::new(Exit::BadInput, format!("there is no image {reference}"))
            .advise("`holdfast artifact list` shows the images")),
        _ => {
            let ids: Vec<&str> = found.iter().map(|(item, _)| item.artifact.as_str()).collect();
            Err(CliError::new(
                Exit::BadInput,
                format!("{reference} is ambiguous: it matches {} images", found.len()),
            )
            .because(ids.join("\n"))
            .advise("specify the image by its digest"))
        }
    }
}

async fn add(file: &Path, name: Option<String>, target: &ClusterTarget, output: OutputMode) -> Result<(), CliError> {
    let unreadable = |error: &io::Error| CliError::disk(format!("cannot read {}", file.display()), error);
    let name = name.or_else(|| Some(file.file_name()?.to_string_lossy().into_owned()));
    let client = client(target)?;
    let mut progress = ProgressLine::new();
    progress.set_status(&format!("reading {}", file.display()));
    let (id, bytes) = digest(file).map_err(|error| unreadable(&error))?;
    if bytes == 0 {
        return Err(CliError::new(Exit::BadInput, format!("{} is empty", file.display())));
    }
    let existing = fetch_artifact(&client, id).await?;
    let mut artifact = match existing {
        Some(artifact) if artifact.body.copies > 0 => artifact,
        _ => {
            let params = ArtifactUploadParams {
                name,
                sha256: Some(id.digits()),
                timeout_ms: None,
            };
            let sent = Arc::new(AtomicU64::new(0));
            let body = || FileBody::open(file, bytes, sent.clone()).map_err(|error| unreadable(&error));
            let upload = client.upload_artifact(params, body);
            with_progress(&mut progress, (&sent, bytes), upload).await?
        }
    };
    let until = Instant::now() + REPLICATION_TIMEOUT;
    while !is_on_majority(&artifact.body) && Instant::now() < until {
        progress.set_status(&format!("{} nodes have it", replicas(&artifact.body)));
        tokio::time::sleep(REPLICATION_POLL).await;
        // The catalog of the responding node may not contain the image yet.
        if let Some(current) = fetch_artifact(&client, id).await? {
            artifact = current;
        }
    }
    drop(progress);
    output.print_line(&artifact.raw, &id.to_string());
    if is_on_majority(&artifact.body) {
        return Ok(());
    }
    let summary = format!("only {} nodes have the image", replicas(&artifact.body));
    Err(CliError::new(Exit::Unavailable, summary)
        .because("the other nodes fetch it once they are running and have enough disk space")
        .advise(format!("check `holdfast status`, then `holdfast artifact show {id}`")))
}

/// Whether a majority of the nodes store the image.
fn is_on_majority(artifact: &ArtifactView) -> bool {
    artifact.copies > artifact.nodes / 2
}

async fn fetch_artifact(client: &ApiClient, id: ImageId) -> Result<Option<ApiResponse<ArtifactView>>, CliError> {
    match client.artifact(&id.digits()).await {
        Ok(response) => Ok(Some(response)),
        Err(error) if error.is_problem("artifact-not-found") => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Awaits an upload while reporting its progress.
async fn with_progress<T>(
    progress: &mut ProgressLine,
    (sent, total): (&AtomicU64, u64),
    upload: impl std::future::Future<Output = T>,
) -> T {
    let mut upload = std::pin::pin!(upload);
    loop {
        // Steps of 10 % limit the number of lines when the output is logged.
        let percent = sent.load(Ordering::Relaxed) * 10 / total * 10;
        progress.set_status(&format!("uploading: {percent} % of {total} bytes"));
        tokio::select! {
            response = &mut upload => return response,
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }
    }
}

fn digest(path: &Path) -> io::Result<(ImageId, u64)> {
    let mut file = File::open(path)?;
    let (mut digest, mut bytes) = (Sha256::new(), 0);
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        match file.read(&mut block)? {
            0 => return Ok((ImageId(digest.finalize().into()), bytes)),
            read => {
                digest.update(&block[..read]);
                bytes += read as u64;
            }
        }
    }
}

/// Streams a file as a request body.
struct FileBody {
    file: File,
    remaining: u64,
    sent: Arc<AtomicU64>,
}

impl FileBody {
    fn open(path: &Path, bytes: u64, sent: Arc<AtomicU64>) -> io::Result<Self> {
        sent.store(0, Ordering::Relaxed);
        Ok(Self {
            file: File::open(path)?,
            remaining: bytes,
            sent,
        })
    }
}

impl http_body::Body for FileBody {
    type Data = Bytes;
    type Error = io::Error;

    /// Blocking reads are acceptable: everything else on this thread waits for the upload.
    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.remaining == 0 {
            return Poll::Ready(None);
        }
        let bytes = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(BLOCK_BYTES);
        let mut block = vec![0; bytes];
        if let Err(error) = self.file.read_exact(&mut block) {
            return Poll::Ready(Some(Err(error)));
        }
        self.remaining -= bytes as u64;
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(block.into()))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}
