//! Reads the packets of SFTP (version 3), and keeps appended lines whole.
//!
//! The kernel cuts a write in two at the end of its first page. If another rank appends to the same file, its line
//! could come between these parts. So the data of the first part moves into the second.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

const WRITE: u8 = 6;
/// The limit of `sftp-server`.
const PACKET_MAX: u32 = 256 << 10;
/// The second part follows at once, because `sshfs` does not wait for the response to the first.
const SECOND_PART_WITHIN: Duration = Duration::from_millis(100);

struct WriteRequest<'a> {
    id: &'a [u8],
    /// With its length.
    handle: &'a [u8],
    offset: u64,
    data: &'a [u8],
}

impl<'a> WriteRequest<'a> {
    fn parse(packet: &'a [u8]) -> Option<Self> {
        let (id, rest) = packet.get(4..)?.strip_prefix(&[WRITE])?.split_at_checked(4)?;
        let (handle, rest) = rest.split_at_checked(4 + u32::from_be_bytes(*rest.first_chunk()?) as usize)?;
        Some(Self { id, handle, offset: u64::from_be_bytes(*rest.first_chunk()?), data: rest.get(12..)? })
    }

    fn end(&self) -> u64 {
        self.offset.wrapping_add(self.data.len() as u64)
    }

    fn may_be_cut(&self) -> bool {
        let page = rustix::param::page_size();
        self.data.len() < page && self.end().is_multiple_of(page as u64)
    }

    fn encode(&self) -> Vec<u8> {
        let len = |bytes: &[u8]| (bytes.len() as u32).to_be_bytes();
        let body =
            [&[WRITE][..], self.id, self.handle, &self.offset.to_be_bytes(), &len(self.data), self.data].concat();
        [&len(&body)[..], &body].concat()
    }
}

/// One packet or more.
pub(super) async fn read(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let packet = read_one(from).await?;
    let Some(first) = WriteRequest::parse(&packet).filter(WriteRequest::may_be_cut) else { return Ok(packet) };
    if tokio::time::timeout(SECOND_PART_WITHIN, from.fill_buf()).await.is_err() {
        return Ok(packet);
    }
    let next = read_one(from).await?;
    Ok(match WriteRequest::parse(&next).filter(|it| it.handle == first.handle && it.offset == first.end()) {
        Some(second) => {
            let whole = WriteRequest { id: second.id, data: &[first.data, second.data].concat(), ..first }.encode();
            [whole, WriteRequest { data: &[], ..first }.encode()].concat()
        }
        None => [&packet[..], &next].concat(),
    })
}

async fn read_one(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let len @ ..=PACKET_MAX = from.read_u32().await? else { return Err(io::ErrorKind::InvalidData.into()) };
    let mut packet = vec![0; 4 + len as usize];
    packet[..4].copy_from_slice(&len.to_be_bytes());
    from.read_exact(&mut packet[4..]).await.map(|_| packet)
}
