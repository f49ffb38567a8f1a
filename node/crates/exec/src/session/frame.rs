//! The frames of a session. The client and the process inside the job exchange them, and the nodes between them read
//! only the first one of each direction. A frame is `len u32 | kind u8 | body`, and integers are little-endian.

use std::io;

use frames::HEADER_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::SessionOrder;

/// Maximum number of bytes of input or output in one frame.
pub const CHUNK_MAX: usize = 32 << 10;
/// Number of frames with input that a client may send in advance. The other end can therefore always read on, and
/// notices a signal or a lost connection even if the command does not read its input.
pub const INPUT_WINDOW: usize = 64;
/// Number of further frames with input that a [`SessionFrame::Credit`] allows.
pub const INPUT_CREDIT: usize = 16;
/// An order with the longest command that the API accepts fits.
const FRAME_MAX: usize = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionFrame {
    /// The first frame towards the job.
    Open(SessionOrder),
    /// The first frame from the job. For a port, the bytes of the connection follow without frames.
    Ready,
    /// In place of `Ready`: the reason and the remedy.
    Refused(String),
    /// Like `Refused`, if a later attempt may succeed.
    NotReady(String),
    /// For the standard input. An empty frame closes it.
    Input(Vec<u8>),
    Resize {
        rows: u16,
        columns: u16,
    },
    /// For the process group of the command.
    Signal(u8),
    /// From the standard output, or from the terminal.
    Output(Vec<u8>),
    /// From the standard error.
    Errors(Vec<u8>),
    Credit,
    /// The last frame from the job. The client then closes the connection.
    Exit(u8),
}

impl SessionFrame {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let frame = |kind: u8, body: &[u8]| {
            let len = u32::try_from(body.len() + 1).unwrap_or(u32::MAX);
            [len.to_le_bytes().as_slice(), &[kind], body].concat()
        };
        match self {
            Self::Open(order) => frame(0, &serde_json::to_vec(order).unwrap_or_default()),
            Self::Ready => frame(1, &[]),
            Self::Refused(text) => frame(2, text.as_bytes()),
            Self::NotReady(text) => frame(3, text.as_bytes()),
            Self::Input(bytes) => frame(4, bytes),
            Self::Resize { rows, columns } => frame(5, &[rows.to_le_bytes(), columns.to_le_bytes()].concat()),
            Self::Signal(number) => frame(6, &[*number]),
            Self::Output(bytes) => frame(7, bytes),
            Self::Errors(bytes) => frame(8, bytes),
            Self::Credit => frame(9, &[]),
            Self::Exit(code) => frame(10, &[*code]),
        }
    }

    /// `None` for a kind of a later version.
    fn decode(kind: u8, body: Vec<u8>) -> io::Result<Option<Self>> {
        let text = || String::from_utf8_lossy(&body).into_owned();
        Ok(Some(match (kind, body.as_slice()) {
            (0, json) => Self::Open(serde_json::from_slice(json)?),
            (1, _) => Self::Ready,
            (2, _) => Self::Refused(text()),
            (3, _) => Self::NotReady(text()),
            (4, _) => Self::Input(body),
            (5, &[a, b, c, d]) => {
                Self::Resize { rows: u16::from_le_bytes([a, b]), columns: u16::from_le_bytes([c, d]) }
            }
            (6, &[number]) => Self::Signal(number),
            (7, _) => Self::Output(body),
            (8, _) => Self::Errors(body),
            (9, _) => Self::Credit,
            (10, &[code]) => Self::Exit(code),
            (5 | 6 | 10, _) => return Err(io::ErrorKind::InvalidData.into()),
            _ => return Ok(None),
        }))
    }

    /// Reads exactly one frame of a known kind. A frame is lost if the future is dropped.
    ///
    /// # Errors
    /// The stream has ended, or the frame is invalid.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        loop {
            let mut head = [0; HEADER_BYTES + 1];
            stream.read_exact(&mut head).await?;
            let [len @ .., kind] = head;
            let len = (u32::from_le_bytes(len) as usize).checked_sub(1).filter(|&len| len <= FRAME_MAX);
            let mut body = vec![0; len.ok_or(io::ErrorKind::InvalidData)?];
            stream.read_exact(&mut body).await?;
            if let Some(frame) = Self::decode(kind, body)? {
                return Ok(frame);
            }
        }
    }

    /// # Errors
    /// The stream has failed.
    pub async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        stream.write_all(&self.encode()).await?;
        stream.flush().await
    }

    /// Reads the first frame towards the job. An order that this version does not know is refused.
    ///
    /// # Errors
    /// No order has arrived.
    pub async fn read_order(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<SessionOrder> {
        let error = match Self::read(stream).await {
            Ok(Self::Open(order)) => return Ok(order),
            Ok(_) => io::ErrorKind::InvalidData.into(),
            Err(error) => error,
        };
        let text = "the job runs under an older fnode, which does not know this request; upgrade its node";
        Self::Refused(text.to_owned()).write(stream).await?;
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    use super::*;
    use crate::session::{SessionTarget, TerminalOrder};

    fn samples() -> Vec<SessionFrame> {
        let terminal = Some(TerminalOrder { kind: "xterm".to_owned(), rows: 24, columns: 300 });
        vec![
            SessionFrame::Open(SessionOrder {
                target: SessionTarget::Port(80),
                terminal,
                may_signal: false,
                is_admin: true,
            }),
            SessionFrame::Ready,
            SessionFrame::Refused("no".to_owned()),
            SessionFrame::NotReady("later".to_owned()),
            SessionFrame::Input(Vec::new()),
            SessionFrame::Resize { rows: 24, columns: 300 },
            SessionFrame::Signal(2),
            SessionFrame::Output(vec![0, 255]),
            SessionFrame::Errors(vec![10]),
            SessionFrame::Credit,
            SessionFrame::Exit(130),
        ]
    }

    #[test]
    fn golden_session() {
        check("exec.SessionFrame", &sections(&samples(), SessionFrame::encode));
        let targets = [
            SessionTarget::Command(vec!["ls".to_owned()]),
            SessionTarget::Port(80),
            SessionTarget::Ssh { user: "u".to_owned(), public_key: "k".to_owned() },
            SessionTarget::Shell { client: 7, key: "k".to_owned() },
            SessionTarget::Directory { from: None, key: "k".to_owned() },
        ];
        check("exec.SessionTarget", &sections(&targets, |target| serde_json::to_vec(target).unwrap()));
    }

    #[tokio::test]
    async fn frames_are_read_back_and_those_of_a_later_version_are_skipped() {
        let unknown = vec![3, 0, 0, 0, 99, 1, 2];
        let bytes: Vec<u8> = samples().iter().flat_map(|frame| [unknown.clone(), frame.encode()].concat()).collect();
        let mut rest = bytes.as_slice();
        for frame in samples() {
            assert_eq!(SessionFrame::read(&mut rest).await.unwrap(), frame);
        }
        assert_eq!(SessionFrame::read(&mut rest).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn invalid_frames_are_errors() {
        for mut bytes in [&[0, 0, 0, 0, 1][..], &[255, 255, 255, 255, 4], &[2, 0, 0, 0, 5, 1], &[2, 0, 0, 0, 0, b'x']] {
            assert_eq!(SessionFrame::read(&mut bytes).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
