//! Reads one bucket of a bbolt database, which is the format of etcd's snapshots.
//!
//! It holds one page in memory at a time, and treats the file as untrusted.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const PAGE_BYTES_MIN: u32 = 512;
/// The size of a page's header, of each of its elements, and of a bucket's header.
const HEADER_BYTES: usize = 16;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
/// A page grows to fit a few values, and etcd limits each to 1.5 MiB by default.
const PAGE_BYTES_MAX: u64 = 256 << 20;

type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>;

// The offsets of the fields in a page's header.
const PAGE_KIND_AT: usize = 8;
const ELEMENT_COUNT_AT: usize = 10;
const OVERFLOW_PAGES_AT: usize = 12;
// The offsets of the fields in an element of a branch or a leaf.
const CHILD_PAGE_AT: usize = 8;
const ENTRY_OFFSET_AT: usize = 4;
const KEY_BYTES_AT: usize = 8;
const VALUE_BYTES_AT: usize = 12;

/// A meta page, which describes one transaction. The order of the fields makes the later
/// transaction the greater.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Meta {
    transaction: u64,
    root: u64,
    page_bytes: u32,
}

impl Meta {
    const BYTES: usize = 80;
    const MAGIC_AT: usize = 16;
    const VERSION_AT: usize = 20;
    const PAGE_BYTES_AT: usize = 24;
    const ROOT_AT: usize = 32;
    const TRANSACTION_AT: usize = 64;

    fn read(file: &File, offset: u64) -> io::Result<Self> {
        let mut page = [0; Self::BYTES];
        file.read_exact_at(&mut page, offset)?;
        if u32_at(&page, Self::MAGIC_AT)? != MAGIC || u32_at(&page, Self::VERSION_AT)? != VERSION {
            return Err(invalid("it is not an etcd database"));
        }
        Ok(Self {
            transaction: u64_at(&page, Self::TRANSACTION_AT)?,
            root: u64_at(&page, Self::ROOT_AT)?,
            page_bytes: u32_at(&page, Self::PAGE_BYTES_AT)?,
        })
    }
}

pub(super) struct Database {
    file: File,
    page_bytes: u64,
    root: u64,
    last_pages_first: bool,
}

impl Database {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Self::of(File::open(path)?)
    }

    pub(super) fn of(file: File) -> io::Result<Self> {
        // The first two pages describe the last two transactions.
        let first = Meta::read(&file, 0)?;
        let second = Meta::read(&file, first.page_bytes.into())?;
        let Meta {
            root, page_bytes, ..
        } = first.max(second);
        if page_bytes < PAGE_BYTES_MIN {
            return Err(invalid("its page size is invalid"));
        }
        Ok(Self {
            file,
            page_bytes: page_bytes.into(),
            root,
            last_pages_first: false,
        })
    }

    /// Reverses the order in which pages are visited, but not that of the keys in a page.
    pub(super) fn last_pages_first(self) -> Self {
        Self {
            last_pages_first: true,
            ..self
        }
    }

    /// Visits the keys and values of a top-level bucket, in the order of the keys.
    pub(super) fn for_each(&self, bucket: &[u8], visit: Visitor<'_>) -> io::Result<()> {
        let mut header = None;
        self.walk(self.root, &mut |key, value| {
            if key == bucket {
                header = Some(value.to_vec());
            }
            Ok(())
        })?;
        let header = header.ok_or_else(|| invalid("it has no keys"))?;
        match u64_at(&header, 0)? {
            // A small bucket's only page follows its header.
            0 => visit_page(header.get(HEADER_BYTES..).unwrap_or_default(), visit).map(drop),
            root => self.walk(root, visit),
        }
    }

    fn walk(&self, root: u64, visit: Visitor<'_>) -> io::Result<()> {
        // A tree visits no page twice, so this budget ends a cycle.
        let mut unread = self.file.metadata()?.len();
        let mut pending = vec![root];
        while let Some(id) = pending.pop() {
            let offset = id.saturating_mul(self.page_bytes);
            let mut header = [0; HEADER_BYTES];
            self.file.read_exact_at(&mut header, offset)?;
            let size = (u64::from(u32_at(&header, OVERFLOW_PAGES_AT)?) + 1) * self.page_bytes;
            if size > unread.min(PAGE_BYTES_MAX) {
                return Err(invalid("its pages do not form a tree"));
            }
            unread -= size;
            let mut page = vec![0; size as usize];
            self.file.read_exact_at(&mut page, offset)?;
            let mut children = visit_page(&page, visit)?;
            if !self.last_pages_first {
                children.reverse();
            }
            pending.extend(children);
        }
        Ok(())
    }
}

/// Visits the entries of a leaf, or returns the children of a branch.
fn visit_page(page: &[u8], visit: Visitor<'_>) -> io::Result<Vec<u64>> {
    let kind = u16::from_le_bytes(array_at(page, PAGE_KIND_AT)?);
    let count = u16::from_le_bytes(array_at(page, ELEMENT_COUNT_AT)?);
    let elements = (1..=usize::from(count)).map(|index| index * HEADER_BYTES);
    match kind {
        BRANCH => elements
            .map(|at| u64_at(page, at + CHILD_PAGE_AT))
            .collect(),
        LEAF => {
            for at in elements {
                let field = |offset| u32_at(page, at + offset).map(|it| it as usize);
                let start = at + field(ENTRY_OFFSET_AT)?;
                let key_bytes = field(KEY_BYTES_AT)?;
                let entry = slice_at(page, start, key_bytes + field(VALUE_BYTES_AT)?)?;
                let (key, value) = entry.split_at(key_bytes);
                visit(key, value)?;
            }
            Ok(Vec::new())
        }
        _ => Err(invalid("a page is of an unknown kind")),
    }
}

fn slice_at(bytes: &[u8], at: usize, length: usize) -> io::Result<&[u8]> {
    let slice = bytes.get(at..at + length);
    slice.ok_or_else(|| invalid("an entry lies outside its page"))
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> io::Result<[u8; N]> {
    let mut array = [0; N];
    array.copy_from_slice(slice_at(bytes, at, N)?);
    Ok(array)
}

fn u32_at(bytes: &[u8], at: usize) -> io::Result<u32> {
    array_at(bytes, at).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> io::Result<u64> {
    array_at(bytes, at).map(u64::from_le_bytes)
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
