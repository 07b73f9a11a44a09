//! The windows that controllers have collected, on a host's disk: what a model is retrained on, and what a controller that
//! takes over learns from.
//!
//! A file a window, `window-<number>.json.zst`, written beside its place and renamed, the oldest removed when the whole
//! would pass the cap. A window is kept as the forecaster saw it. What cannot be read is passed over: a window that is
//! missing is one in which nothing was seen. A window has one file, and hosts copy each other's files as they are. Only an
//! erasure or a jurisdiction changes one, by removing the names of keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ml::WindowCounts;
use placement::WindowId;
use storage::disk::{Disk, OpenMode};

use super::withholding::{remove_keys, withhold};
use crate::confined::Confined;

const NAME_PREFIX: &str = "window-";
const NAME_SUFFIX: &str = ".json.zst";
const ZSTD_LEVEL: i32 = 3;

/// Windows on a disk. One writer a host.
pub struct WindowArchive {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes_max: u64,
    /// The length of each window's file.
    files: BTreeMap<WindowId, u64>,
    /// Windows up to this one are kept without keys, even if they arrive after the erasure.
    keyless_through: Option<WindowId>,
    confined: Confined,
}

impl WindowArchive {
    /// Opens the folder, which is made if it is absent.
    ///
    /// # Errors
    /// What the disk says.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, bytes_max: u64) -> io::Result<Self> {
        disk.create_dir_all(dir)?;
        let sized = |(window, path): (WindowId, PathBuf)| {
            let bytes = disk.open(&path, OpenMode::Existing)?.len()?;
            Ok((window, bytes))
        };
        let files = files(&*disk, dir)?
            .into_iter()
            .map(sized)
            .collect::<io::Result<_>>()?;
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            bytes_max,
            files,
            keyless_through: None,
            confined: Confined::default(),
        })
    }

    /// How many windows are kept.
    pub fn len(&self) -> usize {
        self.files.len()
    }

    /// Whether none is kept.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The windows that are kept, with the bytes that each takes.
    pub fn files(&self) -> &BTreeMap<WindowId, u64> {
        &self.files
    }

    /// Keeps a window; one that is kept already stays as it is. Blocks on the disk.
    ///
    /// # Errors
    /// What the disk says; the window is not kept then.
    pub fn keep(&mut self, counts: &WindowCounts) -> io::Result<()> {
        if self.files.contains_key(&counts.window) {
            return Ok(());
        }
        self.write(counts.window, &encode(&self.admitted(counts.clone()))?)?;
        self.make_room()
    }

    /// Stores no more keys of the windows up to `last`.
    pub fn refuse_keys_through(&mut self, last: WindowId) {
        self.keyless_through = self.keyless_through.max(Some(last));
    }

    /// Stores no more of these names. For the windows that are kept already, call [`Self::withhold`].
    pub fn confine(&mut self, confined: &Confined) {
        self.confined.clone_from(confined);
    }

    /// Deletes the files that a crash has left unfinished.
    pub fn remove_unfinished(&mut self) -> io::Result<()> {
        for file in self.disk.list(&self.dir)? {
            if file.extension().is_some_and(|it| it == "new") {
                self.disk.remove(&file)?;
            }
        }
        Ok(())
    }

    /// The keys that a window names.
    pub fn keys(&mut self, window: WindowId) -> io::Result<BTreeSet<Vec<u8>>> {
        let keys = self
            .read_intact(window)?
            .map(|counts| counts.keys)
            .unwrap_or_default();
        Ok(keys.iter().map(|(_, key)| key.to_vec()).collect())
    }

    /// Rewrites a window without the keys that are meant.
    pub fn remove_keys(&mut self, window: WindowId, is_meant: impl Fn(&[u8]) -> bool) -> io::Result<()> {
        self.rewrite(window, |_, mut counts| {
            remove_keys(&mut counts.keys, |_, key| is_meant(key));
            counts
        })
    }

    /// Rewrites a window without the confined keys and their touches.
    pub fn withhold(&mut self, window: WindowId) -> io::Result<()> {
        self.rewrite(window, Self::admitted)
    }

    fn rewrite(
        &mut self,
        window: WindowId,
        change: impl FnOnce(&Self, WindowCounts) -> WindowCounts,
    ) -> io::Result<()> {
        let Some(counts) = self.read_intact(window)? else {
            return Ok(());
        };
        match change(self, counts.clone()) {
            changed if changed == counts => Ok(()),
            changed => self.write(window, &encode(&changed)?),
        }
    }

    /// `None` if the window is gone. A damaged one is deleted, since it may hold any name.
    fn read_intact(&mut self, window: WindowId) -> io::Result<Option<WindowCounts>> {
        let content = match self.copy_of(window) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            content => content?,
        };
        let counts = decode(&content).ok();
        if counts.is_none() {
            self.disk.remove(&path_of(&self.dir, window))?;
            self.files.remove(&window);
        }
        Ok(counts)
    }

    /// What may be stored of a window.
    fn admitted(&self, mut counts: WindowCounts) -> WindowCounts {
        withhold(&mut counts, &self.confined);
        if Some(counts.window) <= self.keyless_through {
            counts.keys = ml::TrailKeys::default();
        }
        counts
    }

    /// A window's file, as [`WindowArchive::keep_copy`] takes it.
    ///
    /// # Errors
    /// What the disk says; also when the window is not kept.
    pub fn copy_of(&self, window: WindowId) -> io::Result<Vec<u8>> {
        self.disk.read(&path_of(&self.dir, window))
    }

    /// Keeps a window as another archive has it; whether it is new here.
    ///
    /// # Errors
    /// `InvalidData` when the copy is damaged or of another window, and what the disk says; the window is not kept then.
    pub fn keep_copy(&mut self, window: WindowId, copy: &[u8]) -> io::Result<bool> {
        if self.files.contains_key(&window) {
            return Ok(false);
        }
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let counts = decode(copy).map_err(|error| invalid(error.to_string()))?;
        if counts.window != window {
            return Err(invalid(format!("it is window {}", counts.window.0)));
        }
        match self.admitted(counts.clone()) {
            admitted if admitted == counts => self.write(window, copy)?,
            admitted => self.write(window, &encode(&admitted)?)?,
        }
        self.make_room()?;
        Ok(true)
    }

    fn write(&mut self, window: WindowId, content: &[u8]) -> io::Result<()> {
        let path = path_of(&self.dir, window);
        let beside = path.with_extension("new");
        if self.disk.exists(&beside)? {
            self.disk.remove(&beside)?;
        }
        let file = self.disk.open(&beside, OpenMode::CreateNew)?;
        file.write(0, content)?;
        file.sync_data()?;
        drop(file);
        self.disk.rename(&beside, &path)?;
        self.files.insert(window, content.len() as u64);
        Ok(())
    }

    /// Removes the windows after `last`, which a clock that was ahead has numbered. If they are the majority,
    /// the present clock is more likely wrong, and they stay.
    pub fn remove_after(&mut self, last: WindowId) -> io::Result<()> {
        let future: Vec<WindowId> = self
            .files
            .keys()
            .copied()
            .filter(|window| *window > last)
            .collect();
        if 2 * future.len() <= self.files.len() {
            for window in future {
                self.disk.remove(&path_of(&self.dir, window))?;
                self.files.remove(&window);
            }
        }
        Ok(())
    }

    fn make_room(&mut self) -> io::Result<()> {
        let mut bytes: u64 = self.files.values().sum();
        while bytes > self.bytes_max
            && self.files.len() > 1
            && let Some((oldest, of_it)) = self.files.pop_first()
        {
            self.disk.remove(&path_of(&self.dir, oldest))?;
            bytes -= of_it;
        }
        Ok(())
    }
}

/// The windows of a folder in their order, read one by one. Files that are damaged or gone are passed over, with a warning.
///
/// # Errors
/// When the folder cannot be listed.
pub fn archived_windows<'a>(
    disk: &'a dyn Disk,
    dir: &Path,
) -> io::Result<impl Iterator<Item = WindowCounts> + use<'a>> {
    let files = match disk.exists(dir)? {
        true => files(disk, dir)?,
        false => Vec::new(),
    };
    let windows = files.into_iter().filter_map(|(window, path)| match read(disk, &path) {
        Ok(counts) if counts.window == window => Some(counts),
        Ok(_) => {
            tracing::warn!(path = %path.display(), "an archived window is another one than its name says");
            None
        }
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "an archived window cannot be read");
            None
        }
    });
    Ok(windows)
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<WindowCounts> {
    decode(&disk.read(path)?)
}

fn encode(counts: &WindowCounts) -> io::Result<Vec<u8>> {
    zstd::encode_all(serde_json::to_vec(counts)?.as_slice(), ZSTD_LEVEL)
}

fn decode(content: &[u8]) -> io::Result<WindowCounts> {
    Ok(serde_json::from_slice(&zstd::decode_all(content)?)?)
}

fn path_of(dir: &Path, window: WindowId) -> PathBuf {
    dir.join(format!("{NAME_PREFIX}{:020}{NAME_SUFFIX}", window.0))
}

fn files(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<(WindowId, PathBuf)>> {
    let named = |path: PathBuf| {
        let name = path.file_name()?.to_str()?;
        let number = name.strip_prefix(NAME_PREFIX)?.strip_suffix(NAME_SUFFIX)?;
        Some((WindowId(number.parse().ok()?), path))
    };
    let mut files: Vec<_> = disk.list(dir)?.into_iter().filter_map(named).collect();
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use placement::{ShardId, Zone};
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::profiler::TRAIL_MAX;

    fn counts(window: u64, touches: usize) -> WindowCounts {
        let mut counts = WindowCounts::empty(WindowId(window));
        counts.count(ShardId(1), &Zone::from("east"), window, 1);
        for at in 0..touches {
            counts.leave_trail(ml::Touch {
                shard: ShardId(1),
                key: at as u64,
                prefix: 0,
                user: 7,
                origin: Zone::from("east"),
                offset_ms: at as u64,
            });
        }
        counts
    }

    #[test]
    fn an_erasure_removes_the_keys_of_windows_that_are_kept_and_of_those_that_arrive_late() -> io::Result<()>
    {
        let with_key = |window| WindowCounts {
            keys: [(ShardId(1), "name")].into_iter().collect(),
            ..counts(window, 1)
        };
        let (disk, dir) = (Arc::new(SimDisk::new(1)), Path::new("/windows"));
        let mut archive = WindowArchive::open(disk.clone(), dir, u64::MAX)?;
        archive.keep(&with_key(1))?;
        disk.replace(&dir.join("window-0.json.new"), &encode(&with_key(0))?)?;
        archive.refuse_keys_through(WindowId(3));
        archive.remove_unfinished()?;
        for window in archive.files().clone().into_keys() {
            archive.remove_keys(window, |_| true)?;
        }
        archive.keep_copy(WindowId(2), &encode(&with_key(2))?)?;
        archive.keep(&with_key(3))?;
        archive.keep(&with_key(4))?;
        let kept = Vec::from_iter(archived_windows(&*disk, dir)?);
        assert_eq!(kept, [counts(1, 1), counts(2, 1), counts(3, 1), with_key(4)]);
        assert_eq!(disk.list(dir)?.len(), 4);
        Ok(())
    }

    #[test]
    fn windows_come_back_in_order_over_restarts_and_power_cuts() {
        let disk = Arc::new(SimDisk::new(1));
        let dir = Path::new("/windows");
        for window in [3, 9, 10] {
            let mut archive = WindowArchive::open(disk.clone(), dir, 1 << 20).unwrap();
            archive.keep(&counts(window, 2)).unwrap();
            archive.keep(&counts(window, 9)).unwrap();
            disk.crash();
        }
        let read = archived_windows(&*disk, dir).unwrap().collect::<Vec<_>>();
        assert_eq!(read, [3, 9, 10].map(|window| counts(window, 2)));
        assert_eq!(archived_windows(&*disk, Path::new("/none")).unwrap().count(), 0);
    }

    #[test]
    fn the_oldest_go_and_the_others_stay_whole() {
        let disk = Arc::new(SimDisk::new(1));
        let dir = Path::new("/windows");
        let mut archive = WindowArchive::open(disk.clone(), dir, 4_096).unwrap();
        (0..200).for_each(|window| archive.keep(&counts(window, 20)).unwrap());
        let read = archived_windows(&*disk, dir).unwrap().collect::<Vec<_>>();
        assert!(
            read.len() < 100 && read.last() == Some(&counts(199, 20)),
            "{}",
            read.len()
        );
        archive.keep(&counts(200, TRAIL_MAX)).unwrap();
        let read = archived_windows(&*disk, dir).unwrap().collect::<Vec<_>>();
        assert_eq!(read.last(), Some(&counts(200, TRAIL_MAX)));
    }

    #[test]
    fn what_is_damaged_is_passed_over() {
        let disk = Arc::new(SimDisk::new(1));
        let dir = Path::new("/windows");
        let mut archive = WindowArchive::open(disk.clone(), dir, 1 << 20).unwrap();
        (1..=3).for_each(|window| archive.keep(&counts(window, 1)).unwrap());
        let (_, second) = files(&*disk, dir).unwrap().remove(1);
        disk.open(&second, OpenMode::Existing)
            .unwrap()
            .write(4, &[0; 8])
            .unwrap();
        let read = archived_windows(&*disk, dir).unwrap().collect::<Vec<_>>();
        assert_eq!(read, [counts(1, 1), counts(3, 1)]);
    }

    #[test]
    fn copies_of_another_archive_take_their_places_and_stay_what_they_are() {
        let disk = Arc::new(SimDisk::new(1));
        let open = |dir: &str| WindowArchive::open(disk.clone(), Path::new(dir), 1 << 20).unwrap();
        let (mut one, mut other) = (open("/one"), open("/other"));
        (1..=4).for_each(|window| one.keep(&counts(window, 1)).unwrap());
        [3, 5]
            .iter()
            .for_each(|window| other.keep(&counts(*window, 7)).unwrap());
        // Whatever the order is in which they come.
        for (window, is_new) in [(4, true), (3, false), (1, true), (2, true), (2, false)] {
            let copy = one.copy_of(WindowId(window)).unwrap();
            assert_eq!(other.keep_copy(WindowId(window), &copy).unwrap(), is_new);
        }
        let read = archived_windows(&*disk, Path::new("/other"))
            .unwrap()
            .collect::<Vec<_>>();
        let expected =
            [(1, 1), (2, 1), (3, 7), (4, 1), (5, 7)].map(|(window, touches)| counts(window, touches));
        assert_eq!(read, expected);
        assert_eq!(open("/other").files(), other.files());
    }

    #[test]
    fn a_copy_that_is_damaged_or_of_another_window_is_not_kept() {
        let disk = Arc::new(SimDisk::new(1));
        let dir = Path::new("/windows");
        let mut archive = WindowArchive::open(disk.clone(), dir, 1 << 20).unwrap();
        archive.keep(&counts(1, 1)).unwrap();
        let copy = archive.copy_of(WindowId(1)).unwrap();
        assert!(archive.keep_copy(WindowId(2), &copy).is_err());
        assert!(archive.keep_copy(WindowId(2), &copy[..copy.len() / 2]).is_err());
        assert!(archive.copy_of(WindowId(2)).is_err());
        assert_eq!(archived_windows(&*disk, dir).unwrap().count(), 1);
    }
}
