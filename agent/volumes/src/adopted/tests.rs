use super::*;

/// Returns a project with one file, and an empty volume. With `is_far`, they are on different file systems.
fn setup(is_far: bool, is_file: bool, keeps_source: bool) -> (Places, [tempfile::TempDir; 2]) {
    let near = tempfile::tempdir_in("/dev/shm").unwrap();
    let home = if is_far {
        std::path::PathBuf::from("/var/tmp")
    } else {
        "/dev/shm".into()
    };
    let other = tempfile::tempdir_in(home).unwrap();
    let (data, volume) = (near.path().join("data"), other.path().join("volume"));
    [&data, &volume]
        .into_iter()
        .try_for_each(fs::create_dir)
        .unwrap();
    fs::write(data.join("orders"), "1").unwrap();
    let source = if is_file { data.join("orders") } else { data };
    let transfer = DataTransfer {
        source: source.display().to_string(),
        volume: "shop_local.data".to_owned(),
        is_file,
        keeps_source,
        ..Default::default()
    };
    (Places::new(&transfer, volume), [near, other])
}

/// Returns a time after all changes so far, and before all later ones. The clock of files is coarse.
fn now(directory: &Path) -> SystemTime {
    let (time, probe) = (SystemTime::now(), directory.join("probe"));
    while fs::write(&probe, "1").is_ok() && !has_changed(&probe, time) {}
    time
}

#[test]
fn every_write_goes_in_and_comes_back() {
    for (is_far, is_file, keeps_source) in [
        (false, false, false),
        (true, false, false),
        (false, true, false),
        (false, false, true),
    ] {
        let (places, [near, _other]) = setup(is_far, is_file, keeps_source);
        let (orders, sender) = (near.path().join("data/orders"), &mut Sender::default());
        places.prepare(sender).unwrap();
        fs::write(&orders, "12").unwrap();
        places.install(sender).unwrap();
        places.leave_note("shop").unwrap();
        assert_eq!(places.has_left(), !is_file && !keeps_source);
        assert_eq!(beside(&places.source, ORIGINAL).exists(), is_far);
        assert_eq!(fs::read(places.volume.join("orders")).unwrap(), b"12");

        let switched = now(near.path());
        fs::write(places.volume.join("orders"), "123").unwrap();
        places.check_return(switched).unwrap();
        // The second call stands for one after a crash.
        for _ in 0..2 {
            places.give_back(switched).unwrap();
        }
        places.clear_volume().unwrap();
        assert_eq!(fs::read(&orders).unwrap(), b"123", "{places:?}");
        assert!(!places.is_volume_filled());
    }
}

#[test]
fn no_data_is_replaced() {
    let (places, [near, _other]) = setup(false, false, false);
    fs::write(places.volume.join("other"), "").unwrap();
    let refusal = places.prepare(&mut Sender::default()).unwrap_err();
    assert!(
        refusal.to_string().contains("has files already"),
        "{refusal}"
    );

    fs::remove_file(places.volume.join("other")).unwrap();
    places.install(&mut Sender::default()).unwrap();
    let switched = now(near.path());
    fs::create_dir(&places.source).unwrap();
    places.check_return(switched).unwrap();
    fs::write(places.source.join("new"), "").unwrap();
    assert!(places.check_return(switched).is_err());
}
