use super::*;
use crate::{ProblemOutcome, SourceProblem};
use sealane_agent_model::index::{IndexChange, IndexedObject, IndexedObjectKey};
use sealane_core::name::ServiceKey;
use std::fs;
use std::path::Path;

const SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  clusterIP: 10.0.0.1
  ports:
  - name: http
    port: 80
    targetPort: 8080
";
const EXPORT: &str = "\
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata:
  name: web
  namespace: shop
  creationTimestamp: 2026-01-02T03:04:05Z
spec:
  exportedLabels: {team: a}
";
const POD: &str = "\
apiVersion: v1
kind: Pod
metadata:
  name: web-0
  namespace: shop
  uid: 6b1f
  annotations: {sealane.dev/inbound-port: \"15008\"}
spec:
  serviceAccountName: web
  nodeName: n1
  containers: []
status: {podIP: 10.1.0.1, podIPs: [{ip: 10.1.0.1}]}
";

fn service() -> IndexedObjectKey {
    IndexedObjectKey::Service(ServiceKey::parse("shop/web").unwrap())
}

/// Summarizes source events: the objects that were added or updated (`+`) and removed (`-`), and the manifest errors if they
/// changed.
fn summarize_events(events: Vec<SourceEvent>) -> (Vec<String>, Option<Vec<SourceProblem>>) {
    let (mut changes, mut problems) = (Vec::new(), None);
    for event in events {
        match event {
            SourceEvent::Changed(list) => changes.extend(list.into_iter().map(|c| match c {
                IndexChange::Put(part) => format!("+{}", part.key()),
                IndexChange::Remove(key) => format!("-{key}"),
            })),
            SourceEvent::Problems(list) => problems = Some(list),
            other => panic!("{other:?}"),
        }
    }
    (changes, problems)
}

fn problem(document: usize, object: Option<&str>, field: &str) -> (usize, Option<String>, String) {
    (document, object.map(str::to_owned), field.to_owned())
}

fn problem_locations(problems: &[SourceProblem]) -> Vec<(usize, Option<String>, String)> {
    problems.iter().map(|p| (p.document, p.object.clone(), p.field.clone())).collect()
}

fn write(directory: &Path, name: &str, documents: &[&str]) -> std::path::PathBuf {
    let path = directory.join(name);
    fs::write(&path, documents.join("---\n")).unwrap();
    path
}

/// A directory whose only file, `a.yaml`, was read, with its events drained.
fn loaded(documents: &[&str]) -> (tempfile::TempDir, ManifestDirectory, std::path::PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    let path = write(directory.path(), "a.yaml", documents);
    files.read(&path);
    files.take_events();
    (directory, files, path)
}

#[test]
fn file_is_parsed_and_other_kinds_are_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    let other = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: x}\n";
    let path = write(directory.path(), "a.yaml", &["", SERVICE, other, "# nothing\n", POD, EXPORT]);
    files.read(&path);
    let changes = ["+Service shop/web", "+Pod shop/web-0", "+ServiceExport shop/web"];
    assert_eq!(summarize_events(files.take_events()), (changes.map(str::to_owned).to_vec(), Some(vec![])));
    files.read(&path);
    assert_eq!(summarize_events(files.take_events()), (vec![], None), "nothing changed");
    fs::remove_file(&path).unwrap();
    files.read(&path);
    let gone = ["-Service shop/web", "-Pod shop/web-0", "-ServiceExport shop/web"];
    assert_eq!(summarize_events(files.take_events()).0, gone);
}

#[test]
fn invalid_field_is_named_and_object_keeps_last_version() {
    let (directory, mut files, path) = loaded(&[SERVICE, POD]);
    let table = [
        ("port: 80", "port: eighty", "spec.ports[0].port"),
        ("port: 80", "port: 80000", "spec.ports[0].port"),
        ("name: http", "name: HTTP", "spec.ports[0].name"),
        ("clusterIP: 10.0.0.1", "ipFamilies: [IPv5]", "spec.ipFamilies"),
    ];
    for (good, bad, field) in table {
        write(directory.path(), "a.yaml", &[&SERVICE.replace(good, bad), &POD.replace("n1", "n2")]);
        files.read(&path);
        let (changes, problems) = summarize_events(files.take_events());
        assert_eq!(changes, ["+Pod shop/web-0"], "{bad}: the other object goes on");
        assert_eq!(
            problem_locations(&problems.unwrap()),
            [problem(1, Some("Service shop/web"), field)],
            "{bad}"
        );
        write(directory.path(), "a.yaml", &[SERVICE, POD]);
        files.read(&path);
        assert_eq!(
            summarize_events(files.take_events()),
            (vec!["+Pod shop/web-0".to_owned()], Some(vec![])),
            "healed"
        );
    }
}

/// A manifest template renders an empty namespace when none is set, so an empty one means `default`.
#[test]
fn empty_namespace_means_default_even_with_other_errors() {
    let unset = SERVICE.replace("namespace: shop", "namespace: \"\"");
    let (directory, mut files, path) = loaded(&[&unset]);
    write(directory.path(), "a.yaml", &[&unset.replace("port: 80", "port: eighty")]);
    files.read(&path);
    let (changes, problems) = summarize_events(files.take_events());
    assert_eq!(changes, Vec::<String>::new());
    let expected = problem(1, Some("Service default/web"), "spec.ports[0].port");
    assert_eq!(problem_locations(&problems.unwrap()), [expected]);
}

#[test]
fn unidentifiable_document_removes_nothing() {
    let (directory, mut files, path) = loaded(&[SERVICE, POD]);
    write(directory.path(), "a.yaml", &["kind: [unclosed\n", POD]);
    files.read(&path);
    let (changes, problems) = summarize_events(files.take_events());
    assert_eq!(changes, Vec::<String>::new());
    let problems = problems.unwrap();
    assert_eq!((problems.len(), problems[0].document, problems[0].object.clone()), (1, 1, None));
    write(directory.path(), "a.yaml", &[POD]);
    files.read(&path);
    assert_eq!(
        summarize_events(files.take_events()).0,
        ["-Service shop/web"],
        "a good file without it means it"
    );
}

#[test]
fn typo_in_kind_or_version_keeps_object_and_is_reported() {
    let (directory, mut files, path) = loaded(&[SERVICE, EXPORT]);
    write(directory.path(), "a.yaml", &[&SERVICE.replace("kind: Service", "kind: Servcie"), EXPORT]);
    files.read(&path);
    let (changes, problems) = summarize_events(files.take_events());
    assert_eq!((changes, problem_locations(&problems.unwrap())), (vec![], vec![problem(1, None, "kind")]));
    let slips = [
        ("ServiceExport", "ServiceExprot", None, "kind"),
        ("/v1beta1", "/v1", Some("ServiceExport shop/web"), "apiVersion"),
        ("multicluster.x-k8s.io/v1beta1", "v1", Some("ServiceExport shop/web"), "apiVersion"),
    ];
    for (good, bad, object, field) in slips {
        write(directory.path(), "a.yaml", &[SERVICE, &EXPORT.replace(good, bad)]);
        files.read(&path);
        let (changes, problems) = summarize_events(files.take_events());
        assert_eq!(changes, Vec::<String>::new(), "{bad}");
        assert_eq!(problem_locations(&problems.unwrap()), [problem(2, object, field)], "{bad}");
        write(directory.path(), "a.yaml", &[SERVICE, EXPORT]);
        files.read(&path);
        assert_eq!(summarize_events(files.take_events()), (vec![], Some(vec![])), "healed");
    }
}

#[test]
fn first_file_wins_for_duplicate_object() {
    let directory = tempfile::tempdir().unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    write(directory.path(), "a.yaml", &[SERVICE]);
    let second = write(directory.path(), "b.yaml", &["# nothing\n", &SERVICE.replace("80", "81")]);
    files.scan().unwrap();
    let events = files.take_events();
    let port = |events: &[SourceEvent]| {
        events.iter().find_map(|e| match e {
            SourceEvent::Changed(changes) => changes.iter().find_map(|c| match c {
                IndexChange::Put(IndexedObject::Service(_, service)) => Some(service.facts.ports[0].port),
                _ => None,
            }),
            _ => None,
        })
    };
    assert_eq!(port(&events), Some(80));
    assert_eq!(
        problem_locations(&summarize_events(events).1.unwrap()),
        [problem(2, Some("Service shop/web"), "")]
    );
    fs::remove_file(directory.path().join("a.yaml")).unwrap();
    files.scan().unwrap();
    assert_eq!(port(&files.take_events()), Some(81), "now the second one counts");
    fs::remove_file(second).unwrap();
    files.scan().unwrap();
    assert_eq!(summarize_events(files.take_events()).0, [format!("-{}", service())]);
}

#[test]
fn missing_file_applies_until_rewritten_or_grace_period_ends() {
    let (directory, mut files, path) = loaded(&[SERVICE, EXPORT]);
    files.deletion_grace_period = Duration::from_secs(3_600);
    fs::remove_file(&path).unwrap();
    files.scan().unwrap();
    assert_eq!(summarize_events(files.take_events()), (vec![], None));
    fs::write(&path, "").unwrap();
    files.read(&path);
    assert_eq!(summarize_events(files.take_events()), (vec![], None), "nothing is written yet");
    write(directory.path(), "a.yaml", &[SERVICE]);
    files.mark_missing(&path);
    assert_eq!(summarize_events(files.take_events()), (vec![], None), "what is half written is not read");

    let other = write(directory.path(), "b.yaml", &[&SERVICE.replace("80", "81")]);
    files.read(&other);
    let instead = vec!["+Service shop/web".to_owned()];
    assert_eq!(
        summarize_events(files.take_events()),
        (instead, None),
        "a file that is there counts before a missing one"
    );
    files.deletion_grace_period = Duration::ZERO;
    assert_eq!(files.deleted(), BTreeSet::new(), "it is being written");
    fs::remove_file(&path).unwrap();
    assert_eq!(files.deleted(), BTreeSet::from([path.clone()]));
    files.read(&path);
    assert_eq!(summarize_events(files.take_events()).0, ["-ServiceExport shop/web"]);
}

#[test]
fn restored_empty_directory_gets_a_grace_period() {
    let (_directory, mut files, path) = loaded(&[SERVICE]);
    files.deletion_grace_period = Duration::from_secs(1);
    fs::remove_file(&path).unwrap();
    files.mark_missing(&path);
    std::thread::sleep(files.deletion_grace_period);
    assert_eq!(files.deleted(), BTreeSet::from([path]));
    files.restart_grace_periods();
    assert_eq!(files.deleted(), BTreeSet::new());
}

#[tokio::test]
async fn file_deleted_or_renamed_and_rewritten_removes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let root = fs::canonicalize(directory.path()).unwrap();
    let path = write(&root, "a.yaml", &[SERVICE]);
    let (sender, mut events) = mpsc::channel(64);
    tokio::spawn(run(ManifestDirectory::new(root.clone()), sender));
    let mut next = async || loop {
        let event = tokio::time::timeout(Duration::from_secs(10), events.recv()).await.unwrap().unwrap();
        if let SourceEvent::Changed(_) = &event {
            return summarize_events(vec![event]).0;
        }
    };
    assert_eq!(next().await, ["+Service shop/web"]);
    // Notifications arrive in order, so the event of a later file proves that the agent has seen the file disappear.
    let write_marker = |name: &str| write(&root, &format!("{name}.yaml"), &[&SERVICE.replace("web", name)]);
    fs::remove_file(&path).unwrap();
    write_marker("deleted");
    assert_eq!(next().await, ["+Service shop/deleted"]);
    write(&root, "a.yaml", &[SERVICE, EXPORT]);
    assert_eq!(next().await, ["+ServiceExport shop/web"]);
    fs::rename(&path, root.join("a.yaml~")).unwrap();
    write_marker("renamed");
    assert_eq!(next().await, ["+Service shop/renamed"]);
    write(&root, "a.yaml", &[SERVICE, EXPORT, POD]);
    assert_eq!(next().await, ["+Pod shop/web-0"]);
    fs::remove_file(&path).unwrap();
    assert_eq!(next().await, ["-Service shop/web", "-Pod shop/web-0", "-ServiceExport shop/web"]);
}

#[test]
fn identical_duplicate_is_not_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    let namespace = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n";
    write(directory.path(), "a.yaml", &[namespace, SERVICE, namespace]);
    write(directory.path(), "b.yaml", &[namespace, EXPORT]);
    files.scan().unwrap();
    let (changes, problems) = summarize_events(files.take_events());
    assert_eq!((changes.len(), problems), (3, Some(vec![])));
}

#[test]
fn last_valid_version_is_mentioned_only_if_one_exists() {
    let (directory, mut files, path) = loaded(&[SERVICE]);
    let broken = SERVICE.replace("port: 80", "port: lots");
    write(directory.path(), "a.yaml", &[&broken, &broken.replace("name: web", "name: cart")]);
    files.read(&path);
    let problems = summarize_events(files.take_events()).1.unwrap();
    let outcomes: Vec<ProblemOutcome> = problems.iter().map(|problem| problem.outcome).collect();
    assert_eq!(outcomes, [ProblemOutcome::Refused, ProblemOutcome::Unused]);
}

#[test]
fn size_and_count_limits_are_enforced() {
    let (_directory, mut files, path) = loaded(&[SERVICE]);
    let large = "#".repeat(usize::try_from(MAX_MANIFEST_BYTES).unwrap() + 1);
    let bombs = [
        large,
        "---\na: b\n".repeat(MAX_DOCUMENTS + 1),
        format!("a: &a [{}]\nb: [{}]\n", "x,".repeat(1_000), "*a,".repeat(2_000)),
        "[".repeat(10_000),
    ];
    for bomb in bombs {
        fs::write(&path, bomb).unwrap();
        files.read(&path);
        let (changes, problems) = summarize_events(files.take_events());
        assert_eq!(changes, Vec::<String>::new(), "what was there stays");
        assert!(problems.is_none_or(|p| !p.is_empty()));
    }
}

#[tokio::test]
async fn missing_directory_is_an_error_not_an_empty_cluster() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("manifests");
    let (sender, mut events) = mpsc::channel(64);
    tokio::spawn(run(ManifestDirectory::new(directory.clone()), sender));
    let mut next =
        async || tokio::time::timeout(Duration::from_secs(10), events.recv()).await.unwrap().unwrap();
    assert!(matches!(next().await, SourceEvent::Unavailable(why) if !why.is_empty()), "it is not there yet");

    fs::create_dir(&directory).unwrap();
    write(&directory, "a.yaml", &[SERVICE]);
    let mut seen = Vec::new();
    while seen.last() != Some(&SourceEvent::Ready) {
        seen.push(next().await);
    }
    assert!(seen.iter().any(|e| matches!(e, SourceEvent::Changed(c) if c.len() == 1)), "{seen:?}");

    // Write a temporary file and rename it into place, as editors and controllers do.
    let unfinished = write(&directory, "b.yaml.tmp", &[POD]);
    fs::rename(unfinished, directory.join("b.yaml")).unwrap();
    assert_eq!(summarize_events(vec![next().await]).0, ["+Pod shop/web-0"]);

    fs::remove_file(directory.join("b.yaml")).unwrap();
    assert_eq!(summarize_events(vec![next().await]).0, ["-Pod shop/web-0"]);

    fs::rename(&directory, parent.path().join("elsewhere")).unwrap();
    assert!(
        matches!(next().await, SourceEvent::Unavailable(why) if !why.is_empty()),
        "and nothing was removed"
    );
}

/// Makes a path relative to the working directory, like the paths in the README.
fn relative(path: &Path) -> std::path::PathBuf {
    let here = std::env::current_dir().unwrap();
    let up: std::path::PathBuf = here.components().skip(1).map(|_| "..").collect();
    up.join(path.strip_prefix("/").unwrap())
}

#[tokio::test]
async fn replaced_directory_is_detected_with_relative_path() {
    let parent = tempfile::tempdir().unwrap();
    let parent = fs::canonicalize(parent.path()).unwrap();
    let directory = parent.join("manifests");
    fs::create_dir_all(&directory).unwrap();
    write(&directory, "a.yaml", &[SERVICE]);
    let (sender, mut events) = mpsc::channel(64);
    tokio::spawn(run(ManifestDirectory::new(relative(&directory)), sender));
    let mut put = async |key: &str| loop {
        let next = tokio::time::timeout(Duration::from_secs(10), events.recv()).await.unwrap().unwrap();
        if let SourceEvent::Changed(changes) = next
            && summarize_events(vec![SourceEvent::Changed(changes)]).0.iter().any(|c| c == key)
        {
            return;
        }
    };
    put("+Service shop/web").await;
    // The directory is moved away and replaced immediately.
    let next = parent.join("next");
    fs::create_dir(&next).unwrap();
    write(&next, "a.yaml", &[SERVICE, POD]);
    fs::rename(&directory, parent.join("old")).unwrap();
    fs::rename(&next, &directory).unwrap();
    put("+Pod shop/web-0").await;
    // The directory that replaced the old one is watched too.
    write(&directory, "b.yaml", &[EXPORT]);
    put("+ServiceExport shop/web").await;
    fs::remove_dir_all(&parent).unwrap();
}

#[test]
fn any_kind_notation_gives_same_object_or_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    let mut read = |text: &str| {
        let path = write(directory.path(), "a.yaml", &[text]);
        files.read(&path);
        summarize_events(files.take_events())
    };
    assert_eq!(read(POD).0, ["+Pod shop/web-0"]);
    assert_eq!(
        read(&POD.replace("kind: Pod", "kind: \"Pod\"  # quoted")).0,
        Vec::<String>::new(),
        "the same"
    );
    let refused = |(changes, problems): (Vec<String>, Option<Vec<SourceProblem>>)| {
        assert_eq!(changes, Vec::<String>::new());
        problems.unwrap().remove(0)
    };
    let problem = refused(read(&POD.replace("apiVersion: v1\n", "")));
    assert_eq!((problem.field.as_str(), problem.reason.as_str()), ("apiVersion", "is missing"));
    let problem = refused(read(&POD.replace("podIP: 10.1.0.1,", "podIP: 7000,").replace("10.1.0.1", "x")));
    assert!(problem.field.starts_with("status.podIP"), "{problem:?}");
    // A `kind:` line inside a string is not the document's kind.
    let text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x}\ndata:\n  a: |\n    kind: Pod\n";
    assert_eq!(read(text).0, ["-Pod shop/web-0"]);
}

#[test]
fn file_invalid_at_restart_uses_its_backup() {
    let (directory, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = || {
        let files = ManifestDirectory::new(directory.path().to_owned());
        let mut files = files.with_backups(copies.path().join("manifests")).unwrap();
        files.scan().unwrap();
        files
    };
    let copy = |files: &mut ManifestDirectory| files.backup_job().map(|copies| copies());
    let path = write(directory.path(), "shop.yaml", &[SERVICE, EXPORT]);
    let gone = write(directory.path(), "gone.yaml", &[POD]);
    let mut files = start();
    // Even if the manifest became invalid before its backup was written, and stays invalid, the backup has its last valid
    // content.
    let broken = SERVICE.replace("port: 80", "port: lots");
    write(directory.path(), "shop.yaml", &[&broken, EXPORT]);
    files.read(&path);
    copy(&mut files);
    files.read(&path);
    copy(&mut files);
    fs::remove_file(gone).unwrap();
    for _ in 0..2 {
        let mut files = start();
        let (changes, problems) = summarize_events(files.take_events());
        assert_eq!(changes, ["+Service shop/web", "+ServiceExport shop/web"]);
        assert_eq!(
            problem_locations(&problems.unwrap()),
            [problem(1, Some("Service shop/web"), "spec.ports[0].port")]
        );
        copy(&mut files);
    }
    // A deleted file's backup is removed. A file that cannot be read at all keeps its backup.
    write(directory.path(), "gone.yaml", &["{"]);
    fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink(&path, &path).unwrap();
    assert_eq!(summarize_events(start().take_events()).0, ["+Service shop/web", "+ServiceExport shop/web"]);
}

#[test]
fn object_removed_beside_invalid_document_stays_removed_after_restart() {
    let (directory, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = || {
        let files = ManifestDirectory::new(directory.path().to_owned());
        let mut files = files.with_backups(copies.path().join("manifests")).unwrap();
        files.scan().unwrap();
        files
    };
    let broken = SERVICE.replace("port: 80", "port: lots");
    for copied in [true, false] {
        let path = write(directory.path(), "shop.yaml", &[SERVICE, EXPORT, POD]);
        let mut files = start();
        if copied {
            files.backup_job().unwrap()();
        }
        write(directory.path(), "shop.yaml", &[&broken, POD]);
        files.read(&path);
        write(directory.path(), "shop.yaml", &[&broken, POD, "{"]);
        files.read(&path);
        files.backup_job().unwrap()();
        for _ in 0..2 {
            let mut files = start();
            assert_eq!(summarize_events(files.take_events()).0, ["+Service shop/web", "+Pod shop/web-0"]);
            files.backup_job().unwrap()();
        }
    }
}

#[test]
fn oversized_file_keeps_its_content_across_restart() {
    let (directory, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = || {
        let files = ManifestDirectory::new(directory.path().to_owned());
        let mut files = files.with_backups(copies.path().join("manifests")).unwrap();
        files.scan().unwrap();
        files
    };
    let path = write(directory.path(), "shop.yaml", &[SERVICE, EXPORT]);
    let mut files = start();
    let long = vec!["kind: Namespace\napiVersion: v1\nmetadata: {name: a}\n"; MAX_DOCUMENTS + 1];
    write(directory.path(), "shop.yaml", &long);
    files.read(&path);
    files.backup_job().unwrap()();
    assert_eq!(summarize_events(start().take_events()).0, ["+Service shop/web", "+ServiceExport shop/web"]);
}

#[test]
fn too_many_files_remove_nothing_across_restart() {
    let (directory, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = || {
        let files = ManifestDirectory::new(directory.path().to_owned());
        let mut files = files.with_backups(copies.path().join("manifests")).unwrap();
        files.max_files = 2;
        files.scan().unwrap();
        files
    };
    let expected = ["+Service shop/web", "+ServiceExport shop/web"];
    write(directory.path(), "m.yaml", &[SERVICE]);
    let last = write(directory.path(), "n.yaml", &[EXPORT]);
    let mut files = start();
    assert_eq!(summarize_events(files.take_events()).0, expected);
    files.backup_job().unwrap()();
    // A new file over the file limit does not displace known files, even if its name sorts first.
    files.read(&write(directory.path(), "a.yaml", &[POD]));
    let told_of = |problems: Option<Vec<SourceProblem>>| {
        let problems = problems.unwrap();
        let [problem] = problems.as_slice() else { panic!("{problems:?}") };
        assert!(problem.reason.contains("more than 2 files"), "{problem:?}");
        problem.file.clone()
    };
    let (changes, problems) = summarize_events(files.take_events());
    assert_eq!((changes, told_of(problems)), (vec![], "a.yaml".to_owned()));
    for _ in 0..2 {
        let mut files = start();
        let (changes, problems) = summarize_events(files.take_events());
        assert_eq!((changes, told_of(problems)), (expected.map(str::to_owned).to_vec(), "a.yaml".to_owned()));
        files.backup_job().unwrap()();
    }
    // At the file limit, changes to known files still apply, and deleting one makes room for a new file.
    write(directory.path(), "n.yaml", &["# nothing\n"]);
    files.scan().unwrap();
    assert_eq!(summarize_events(files.take_events()).0, ["-ServiceExport shop/web"]);
    assert!(!files.has_capacity_again());
    fs::remove_file(&last).unwrap();
    files.read(&last);
    assert!(files.has_capacity_again());
    files.scan().unwrap();
    assert_eq!(summarize_events(files.take_events()), (vec!["+Pod shop/web-0".to_owned()], Some(vec![])));
}

#[test]
fn error_has_its_line_in_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let text = "# A shop\n---\nkind: Namespace\napiVersion: v1\nmetadata: {name: shop}\n---\nmetadata: {name: a b: c}\n";
    std::fs::write(directory.path().join("shop.yaml"), text).unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    files.scan().unwrap();
    let (_, problems) = summarize_events(files.take_events());
    let reason = &problems.unwrap()[0].reason;
    assert!(reason.contains("line 7"), "{reason}");
}

/// Reads a manifest file with these bytes, and returns the resulting index changes and errors.
fn read_as(name: &str, bytes: &[u8]) -> (Vec<IndexChange>, Vec<SourceProblem>) {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(name), bytes).unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    files.scan().unwrap();
    let (mut changes, mut problems) = (Vec::new(), Vec::new());
    for event in files.take_events() {
        match event {
            SourceEvent::Changed(list) => changes = list,
            SourceEvent::Problems(list) => problems = list,
            other => panic!("{other:?}"),
        }
    }
    (changes, problems)
}

/// Formats objects as a List, as `kubectl get -o yaml` prints them.
fn yaml_list(head: &str, items: &[&str]) -> String {
    let item = |item: &&str| format!("- {}\n", item.trim_end().replace('\n', "\n  "));
    format!(
        "{head}items:\n{}metadata:\n  resourceVersion: \"\"\n",
        items.iter().map(item).collect::<String>()
    )
}

#[test]
fn all_formats_that_kubectl_reads_are_supported() {
    let json = |text: &str| {
        let value: serde_json::Value = serde_saphyr::from_str(text).unwrap();
        serde_json::to_string_pretty(&value).unwrap()
    };
    let (service, export) = (json(SERVICE), json(EXPORT));
    let untyped = |text: &str| {
        let lines = text.lines().filter(|l| !l.starts_with("kind:") && !l.starts_with("apiVersion:"));
        lines.collect::<Vec<_>>().join("\n")
    };
    let plain = format!("{SERVICE}---\n{EXPORT}");
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let list = "apiVersion: v1\nkind: List\n";
    let (_, inner_service) = SERVICE.split_once("metadata").unwrap();
    let table: Vec<(&str, Vec<u8>)> = vec![
        ("a.YAML", plain.clone().into()),
        ("a.yaml", format!("\u{feff}# made elsewhere\r\n---\r\n{}", plain.replace('\n', "\r\n")).into()),
        ("a.yaml", format!("\u{feff}{SERVICE}---\n\u{feff}{EXPORT}").into()),
        ("a.yaml", format!("\u{feff}{SERVICE}\u{feff}{EXPORT}").into()),
        ("a.yaml", format!("{}\u{feff}---\n{EXPORT}", SERVICE.trim_end()).into()),
        ("a.yaml", format!("{SERVICE}...\n---\n# nothing\n---\nnull\n---# more\n{EXPORT}").into()),
        ("a.yaml", format!("%YAML 1.2\n---\n{plain}").into()),
        ("a.yaml", utf16(&format!("\u{feff}{}", plain.replace('\n', "\r\n")))),
        ("a.yaml", yaml_list(list, &[SERVICE, EXPORT]).into()),
        (
            "a.yaml",
            yaml_list(list, &[SERVICE, EXPORT]).replace("\n  ", "\n    ").replace("\n- ", "\n  - ").into(),
        ),
        ("a.yaml", yaml_list(list, &[&yaml_list(list, &[SERVICE]), EXPORT]).into()),
        ("a.yaml", format!("{list}items: [{service}, {export}]\n").into()),
        (
            "a.yaml",
            format!("{list}items:\n- {}\n- {}\n", service.replace('\n', ""), export.replace('\n', "")).into(),
        ),
        (
            "a.json",
            format!("{{\"apiVersion\": \"v1\", \"kind\": \"List\", \"items\": [{service},\n{export}]}}")
                .into(),
        ),
        ("a.json", format!("{service}\n{export}").into()),
        (
            "a.yaml",
            format!(
                "{}---\n{}",
                yaml_list("apiVersion: v1\nkind: ServiceList\n", &[&untyped(SERVICE)]),
                yaml_list(
                    "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExportList\n",
                    &[&untyped(EXPORT)]
                )
            )
            .into(),
        ),
        (
            "a.json",
            format!(
                "{{\"kind\": \"ServiceList\", \"apiVersion\": \"v1\", \"items\": [{}]}} {export}",
                json(&format!("metadata{inner_service}"))
            )
            .into(),
        ),
    ];
    let expected = read_as("a.yaml", plain.as_bytes());
    assert_eq!((expected.0.len(), expected.1.len()), (2, 0));
    for (name, bytes) in table {
        assert_eq!(read_as(name, &bytes), expected, "{}", String::from_utf8_lossy(&bytes));
    }
    for nothing in
        ["", "\u{feff}", "\u{feff}# nothing\n---\n\u{feff}\n", "apiVersion: v1\nkind: List\nitems: []\n"]
    {
        assert_eq!(read_as("a.yaml", nothing.as_bytes()), (vec![], vec![]), "{nothing:?}");
    }
}

/// JSON with a comment must be rejected. A YAML parser would merge the comment into the next key, `namespace`, and put the
/// Service in the namespace `default`.
#[test]
fn json_with_comments_is_refused_and_not_misread() {
    let text = "{\n\"apiVersion\": \"v1\", \"kind\": \"Service\",\n\"metadata\": {\"name\": \"web\", // a shop\n\
                \"namespace\": \"shop\"},\n\"spec\": {\"ports\": [{\"port\": 80}]}\n}\n";
    let list = format!(
        "{{\"apiVersion\": \"v1\", \"kind\": \"List\",\n\"items\": [{}]}}\n",
        &text[2..text.len() - 1]
    );
    let list = list.replace("[\"", "[{\"");
    for commented in [text.to_owned(), text.replace("// a shop", "/* a shop */"), list] {
        let (changes, problems) = read_as("a.json", commented.as_bytes());
        assert_eq!((changes.len(), problems.len()), (0, 1), "{commented}");
        assert!(problems[0].reason.contains("line 3 has a comment"), "{problems:?}");
    }
    for good in [
        text.replace("// a shop", ""),
        text.replace("// a shop", "# a shop"),
        text.replace("// a shop", "").replace("\"spec\"", "\"x\": \"a // b\", \"y\": \"http://a\", \"spec\""),
    ] {
        assert_eq!(read_as("a.json", good.as_bytes()).0.len(), 1, "{good}");
    }
}

#[test]
fn unrendered_template_is_reported_in_any_style() {
    let head = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n";
    for spec in
        ["spec:\n  ports:\n  - port: {{ .Values.port }}\n", "spec: {ports: [{port: {{ .Values.port }}}]}\n"]
    {
        let (_, problems) = read_as("a.yaml", format!("{head}{spec}").as_bytes());
        let [problem] = problems.as_slice() else { panic!("{problems:?}") };
        let line = 4 + spec.lines().position(|line| line.contains("{{")).unwrap();
        let expected = format!("line {line} has a placeholder of a template");
        assert!(problem.reason.starts_with(&expected), "{problem:?}");
    }
    // A template placeholder is reported even in a field that the agent does not read, such as a container's image.
    let pod = POD.replace("containers: []", "containers:\n  - image: {{ .Values.image }}");
    let (changes, problems) = read_as("a.yaml", pod.as_bytes());
    assert!(changes.is_empty() && problems[0].reason.contains("a placeholder of a template"), "{problems:?}");
    let quoted = POD.replace("containers: []", "containers:\n  - image: \"{{ .Values.image }}\"");
    assert_eq!(read_as("a.yaml", quoted.as_bytes()).0.len(), 1);
    // A template placeholder in quotes is an ordinary string, and is not reported as an unrendered template.
    let text = format!("{head}spec: {{type: \"{{{{ x }}}}\", ports: [{{port: lots}}]}}\n");
    let (_, problems) = read_as("a.yaml", text.as_bytes());
    assert!(
        !problems.is_empty() && problems.iter().all(|problem| !problem.reason.contains("template")),
        "{problems:?}"
    );
}

#[test]
fn json_syntax_error_is_reported_as_json() {
    let value: serde_json::Value = serde_saphyr::from_str(SERVICE).unwrap();
    let text = serde_json::to_string_pretty(&value).unwrap() + "\n";
    let after_port = 2 + text.lines().position(|line| line.contains("\"port\": 80,")).unwrap();
    let table = [
        (text.replace("\"port\": 80,", "\"port\": 80"), "expected `,` or `}`", after_port),
        (format!("{text}}}\n"), "expected value", text.lines().count() + 1),
    ];
    for (damaged, said, line) in table {
        let (_, problems) = read_as("a.JSON", damaged.as_bytes());
        let [problem] = problems.as_slice() else { panic!("{problems:?}") };
        let expected = format!("is not valid JSON: {said} (line {line}, column ");
        assert!(problem.reason.starts_with(&expected), "{problem:?}, and not {expected}");
        let (_, problems) = read_as("a.yaml", damaged.as_bytes());
        assert!(!problems[0].reason.contains("JSON"), "{problems:?}");
    }
}

/// Concatenated files from several authors may mix encodings.
#[test]
fn invalid_encoding_affects_only_its_document() {
    let service = |name: &str| SERVICE.replace("name: web", &format!("name: {name}"));
    let comment = format!("{}# f\u{fc}r\n", service("web"));
    let text = format!("{}---\n{comment}---\n{EXPORT}", service("cart"));
    let latin: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap()).collect();
    let (changes, problems) = read_as("a.yaml", &latin);
    assert_eq!(changes.len(), 2);
    assert_eq!(problem_locations(&problems), [problem(2, Some("Service shop/web"), "")]);
    let line = 1 + text.lines().position(|line| line.starts_with("# f")).unwrap();
    assert!(problems[0].reason.starts_with(&format!("line {line} is neither UTF-8")), "{problems:?}");
}

#[test]
fn files_concatenated_by_dos_are_read() {
    for text in [format!("{SERVICE}---\n{EXPORT}\u{1a}"), format!("{SERVICE}\u{1a}{EXPORT}\u{1a}")] {
        let (changes, problems) = read_as("a.yaml", text.as_bytes());
        assert_eq!((changes.len(), problems), (2, vec![]), "{text}");
    }
}

#[test]
fn error_names_the_exact_field_in_any_style() {
    let block = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n";
    let table = [
        ("spec: {ports: [{port: 80, name: a}, {port: lots, name: b}]}\n", "spec.ports[1].port"),
        ("spec: {type: [ClusterIP], ports: [{port: 80}]}\n", "spec.type"),
        ("spec: {ports: [{port: lots}]}\n", "spec.ports[0].port"),
        ("spec:\n  ports:\n  - {port: lots}\n", "spec.ports[0].port"),
    ];
    for (spec, field) in table {
        let text = format!("{block}{spec}");
        let value: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
        let pretty = serde_json::to_string_pretty(&value).unwrap();
        for text in [text, value.to_string(), pretty] {
            let (_, problems) = read_as("a.yaml", text.as_bytes());
            let fields: Vec<&str> = problems.iter().map(|problem| problem.field.as_str()).collect();
            assert_eq!(fields, [field], "{text}");
        }
    }
}

#[test]
fn two_errors_do_not_mix_reason_and_field() {
    let text =
        "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {type: [a], ports: [{port: lots}]}\n";
    let (_, problems) = read_as("a.yaml", text.as_bytes());
    let [problem] = problems.as_slice() else { panic!("{problems:?}") };
    let is_port = problem.field.starts_with("spec.ports");
    assert_eq!(is_port, problem.reason.starts_with("must be a whole number"), "{problem:?}");
}

#[test]
fn a_large_file_is_read() {
    let text = format!("{SERVICE}# {}\n", "x".repeat(1 << 20));
    let (changes, problems) = read_as("a.yaml", text.as_bytes());
    assert_eq!((changes.len(), problems), (1, vec![]));
}

#[test]
fn limits_fit_a_full_cluster_in_many_files_or_few() {
    let limits = sealane_core::state::CatalogLimits::default();
    let (services, namespaces) = (limits.services as usize, limits.namespaces as usize);
    // Each service needs four files: its Service, EndpointSlice, Pod and ServiceExport.
    assert!(MAX_FILES >= 4 * services + namespaces);
    assert!(MAX_FOLDERS >= services + namespaces);
    assert!(MAX_DOCUMENTS >= 4 * services + namespaces);
    let both = format!("{SERVICE}---\n{EXPORT}---\n");
    let text: String = (0..1_000).map(|n| both.replace("name: web", &format!("name: web-{n}"))).collect();
    let (changes, problems) = read_as("a.yaml", text.as_bytes());
    assert_eq!((changes.len(), problems), (2_000, vec![]));
}

#[test]
fn pipe_does_not_block() {
    let directory = tempfile::tempdir().unwrap();
    let made = std::process::Command::new("mkfifo").arg(directory.path().join("a.yaml")).status().unwrap();
    assert!(made.success());
    write(directory.path(), "b.yaml", &[SERVICE]);
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    files.scan().unwrap();
    let (changes, problems) = summarize_events(files.take_events());
    assert_eq!((changes.len(), problems.unwrap()[0].reason.as_str()), (1, "is no regular file"));
}

#[test]
fn error_in_list_names_its_item_and_affects_no_other() {
    let broken = SERVICE.replace("port: 80", "port: lots");
    // A shell `&&` must not be mistaken for a YAML anchor, which would keep the List from being split into items.
    let pod = POD.replace("containers: []", "containers: [{command: [sh, -c, a && b]}]");
    let text = yaml_list("apiVersion: v1\nkind: List\n", &[EXPORT, &broken, &pod]);
    let (changes, problems) = read_as("a.yaml", text.as_bytes());
    assert_eq!(changes.len(), 2);
    let line = 1 + text.lines().position(|line| line.contains("lots")).unwrap();
    let [problem] = problems.as_slice() else { panic!("{problems:?}") };
    assert_eq!((problem.document, problem.field.as_str()), (1, "items[1].spec.ports[0].port"));
    assert!(problem.reason.contains(&format!("line {line}")), "{problem:?}");
}

#[test]
fn damaged_document_retains_only_its_own_object_if_identifiable() {
    let json = |text: &str| {
        let value: serde_json::Value = serde_saphyr::from_str(text).unwrap();
        serde_json::to_string_pretty(&value).unwrap() + "\n"
    };
    let other = "apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: x\nspec: [unclosed\n";
    // An object that is missing from the file keeps its last version only if the file's invalid document may describe it.
    let table = [
        (SERVICE.replace("  ports:", "\tports:"), vec!["-Pod shop/web-0"]),
        (SERVICE.replace("    port: 80", "   port: 80"), vec!["-Pod shop/web-0"]),
        (
            SERVICE
                .replace("{name: web, namespace: shop}", "\n  name: web\n  namespace: shop\n  labels: a: b"),
            vec!["-Pod shop/web-0"],
        ),
        (json(SERVICE).replace("\"port\": 80,", "\"port\": 80"), vec!["-Pod shop/web-0"]),
        (other.to_owned(), vec!["-Pod shop/web-0", "-Service shop/web"]),
        // `web.v2` is not a valid Service name, so the invalid document cannot describe the old Service `web`, which is
        // removed.
        (SERVICE.replace("name: web", "name: web.v2"), vec!["-Pod shop/web-0", "-Service shop/web"]),
        // With a misspelled kind, the document may describe any object with this name.
        (SERVICE.replace("kind: Service", "kind: Servcie"), vec!["-Pod shop/web-0"]),
        // The invalid document's object cannot be identified, so no object is removed.
        (SERVICE.replace("{name: web, namespace: shop}", "\n  name: web\n  namespace shop"), vec![]),
        (SERVICE.replace("name: web", "name: [web"), vec![]),
        (SERVICE.replace("kind: Service", "kind Service"), vec![]),
        (format!("{SERVICE}--\n{POD}"), vec![]),
        (json(SERVICE).replace("  \"kind\"", "  \"kind\": \"Pod\",\n  \"kind\"").replace('}', ""), vec![]),
    ];
    for (damaged, gone) in table {
        let (directory, mut files, path) = loaded(&[SERVICE, POD, EXPORT]);
        write(directory.path(), "a.yaml", &[EXPORT, &damaged]);
        files.read(&path);
        let (mut changes, problems) = summarize_events(files.take_events());
        changes.sort();
        assert_eq!(changes, gone, "{damaged}");
        assert_eq!(problems.unwrap().len(), 1, "{damaged}");
    }
}

#[test]
fn symlink_target_is_reread_when_complete_and_kept_while_missing() {
    let (directory, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let target = write(elsewhere.path(), "target", &[SERVICE]);
    std::os::unix::fs::symlink(&target, directory.path().join("a.yaml")).unwrap();
    let mut files = ManifestDirectory::new(directory.path().to_owned());
    files.scan().unwrap();
    let mut poll = || {
        let exchanged = files.changed_links();
        exchanged.iter().for_each(|path| files.read(path));
        (exchanged.len(), summarize_events(files.take_events()).0)
    };
    assert_eq!(poll(), (0, vec!["+Service shop/web".to_owned()]));
    write(elsewhere.path(), "target", &[SERVICE, EXPORT]);
    assert_eq!(poll(), (0, vec![]), "it may be written yet");
    assert_eq!(poll(), (1, vec!["+ServiceExport shop/web".to_owned()]));
    assert_eq!(poll(), (0, vec![]));
    fs::remove_file(&target).unwrap();
    assert_eq!((poll(), poll()), ((0, vec![]), (1, vec![])), "nothing is taken away");
    write(elsewhere.path(), "target", &[SERVICE]);
    assert_eq!((poll(), poll()), ((0, vec![]), (1, vec!["-ServiceExport shop/web".to_owned()])));
    fs::remove_file(directory.path().join("a.yaml")).unwrap();
    files.scan().unwrap();
    assert_eq!(summarize_events(files.take_events()).0, ["-Service shop/web"]);
}

#[test]
fn subfolders_are_read_on_request_and_backed_up() {
    let (directory, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for folder in ["shop/web", "..data"] {
        fs::create_dir_all(directory.path().join(folder)).unwrap();
    }
    write(directory.path(), "..data/hidden.yaml", &[POD]);
    let path = write(directory.path(), "shop/web/a.yaml", &[SERVICE]);
    write(directory.path(), "b.yaml", &[EXPORT]);
    let start = |deep: bool| {
        let files = ManifestDirectory::new(directory.path().to_owned());
        let files = if deep { files.with_subfolders() } else { files };
        let mut files = files.with_backups(copies.path().join("manifests")).unwrap();
        files.scan().unwrap();
        let events = summarize_events(files.take_events()).0;
        if let Some(copies) = files.backup_job() {
            copies();
        }
        events
    };
    assert_eq!(start(false), ["+ServiceExport shop/web"]);
    assert_eq!(start(true), ["+Service shop/web", "+ServiceExport shop/web"]);
    fs::write(&path, "{").unwrap();
    assert_eq!(start(true), ["+Service shop/web", "+ServiceExport shop/web"]);
    fs::remove_dir_all(directory.path().join("shop")).unwrap();
    assert_eq!(start(true), ["+ServiceExport shop/web"]);
    assert!(!copies.path().join("manifests/shop").exists());
}

#[tokio::test]
async fn new_folders_and_symlinks_are_watched() {
    let (directory, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let root = fs::canonicalize(directory.path()).unwrap();
    let (sender, mut events) = mpsc::channel(64);
    tokio::spawn(run(ManifestDirectory::new(root.clone()).with_subfolders(), sender));
    let mut next = async |wanted: &str| {
        let found = tokio::time::timeout(Duration::from_secs(10), async {
            while let Some(event) = events.recv().await {
                if let SourceEvent::Changed(_) = &event {
                    return summarize_events(vec![event]).0;
                }
            }
            vec![]
        });
        assert_eq!(found.await.expect(wanted), [wanted]);
    };
    fs::create_dir(root.join("shop")).unwrap();
    write(&root, "shop/a.yaml", &[SERVICE]);
    next("+Service shop/web").await;
    write(&root, "shop/b.yaml", &[EXPORT]);
    next("+ServiceExport shop/web").await;
    fs::rename(root.join("shop"), root.join("store")).unwrap();
    write(&root, "store/c.yaml", &[POD]);
    next("+Pod shop/web-0").await;
    fs::remove_file(root.join("store/b.yaml")).unwrap();
    next("-ServiceExport shop/web").await;

    let target = write(elsewhere.path(), "target", &[EXPORT]);
    std::os::unix::fs::symlink(&target, root.join("link.yaml")).unwrap();
    next("+ServiceExport shop/web").await;
    write(elsewhere.path(), "target", &["# nothing\n"]);
    next("-ServiceExport shop/web").await;
}

/// An AccessPolicy with a misspelled field must still apply, and deny all callers: without it every caller would be allowed.
#[test]
fn policy_with_typo_is_read_and_denies_all() {
    let text = "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {name: all, namespace: shop}\nspec:\n  \
                mode: Audit\n  rule: [{clusters: [west]}]\n";
    let parsed = documents::parse("policy.yaml", text, 1).unwrap();
    let [(1, _, documents::ParsedDocument::Valid(IndexedObject::Policy(key, policy), field_errors))] =
        &parsed[..]
    else {
        panic!("{parsed:?}")
    };
    assert_eq!((key.to_string().as_str(), policy.errors.len()), ("shop/all", 1));
    let fields: Vec<&str> = field_errors.iter().map(|flaw| flaw.field.as_str()).collect();
    assert_eq!(fields, ["spec.rule"]);
}

const MESHED_NAMESPACE: &str =
    "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n  labels: {sealane.dev/mesh: sidecar}\n";

#[test]
fn unknown_mesh_label_keeps_the_last_valid_version() {
    let pod = POD.replace("  uid:", "  labels: {sealane.dev/mesh: sidecar}\n  uid:");
    for valid in [MESHED_NAMESPACE, pod.as_str()] {
        let (directory, mut files, _) = loaded(&[valid]);
        files.read(&write(directory.path(), "a.yaml", &[&valid.replace("sidecar", "sidcar")]));
        let (changes, problems) = summarize_events(files.take_events());
        assert!(changes.is_empty(), "{changes:?}");
        let problem = problems.unwrap().remove(0);
        assert_eq!(problem.field, "metadata.labels[sealane.dev/mesh]");
        assert_eq!(problem.outcome, ProblemOutcome::Refused);
    }
}

#[test]
fn annotations_that_need_injection_are_reported() {
    for flag in ["identity-header-ports", "http-max-streams"] {
        let annotations = format!("annotations: {{sealane.dev/{flag}: \"80\", ");
        let namespace = format!("{MESHED_NAMESPACE}  {annotations}a: b}}\n");
        let (directory, mut files, _) = loaded(&[POD]);
        let pod = POD.replace("annotations: {", &annotations);
        files.read(&write(directory.path(), "a.yaml", &[&namespace, &pod]));
        let problems = summarize_events(files.take_events()).1.unwrap();
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(
            problems.iter().all(|problem| problem.reason.ends_with(&format!("--{flag}"))),
            "{problems:?}"
        );
    }
}

#[test]
fn pod_without_an_inbound_port_is_reported_only_if_a_label_asks_to_mesh_it() {
    let bare = POD.replace("  annotations: {sealane.dev/inbound-port: \"15008\"}\n", "");
    let disabled = bare.replace("  uid:", "  labels: {sealane.dev/mesh: disabled}\n  uid:");
    let (directory, mut files, _) = loaded(&[&bare]);
    let mut problems_after = |name: &str, text: &str| {
        files.read(&write(directory.path(), name, &[text]));
        problem_locations(&summarize_events(files.take_events()).1.unwrap())
    };
    let missing = [problem(1, Some("Pod shop/web-0"), "metadata.annotations[sealane.dev/inbound-port]")];
    assert_eq!(problems_after("b.yaml", MESHED_NAMESPACE), missing);
    assert!(problems_after("a.yaml", &disabled).is_empty());
    assert_eq!(problems_after("a.yaml", &bare), missing);
    assert!(problems_after("a.yaml", POD).is_empty());
}

#[test]
fn routes_with_a_service_or_a_gateway_as_parent_are_read() {
    let read = |api_version: &str, kind: &str, spec: &str| {
        let text = format!(
            "apiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: r, namespace: shop}}\nspec: {spec}\n"
        );
        match documents::parse("r.yaml", &text, 1).unwrap().remove(0).2 {
            documents::ParsedDocument::Valid(object, _) => object.key().to_string(),
            documents::ParsedDocument::Ignored { .. } => "ignored".to_owned(),
            documents::ParsedDocument::Invalid { field, .. } => format!("invalid {field}"),
        }
    };
    let (v1, ours) =
        ("gateway.networking.k8s.io/v1", "{parentRefs: [{group: '', kind: Service, name: cart}]}");
    for (api_version, kind, spec, expected) in [
        (v1, "HTTPRoute", ours, "HTTPRoute shop/r"),
        ("gateway.networking.k8s.io/v1alpha2", "TCPRoute", ours, "TCPRoute shop/r"),
        (v1, "ReferenceGrant", "{from: [], to: []}", "ReferenceGrant shop/r"),
        ("sealane.dev/v1alpha1", "TrafficPolicy", "{}", "TrafficPolicy shop/r"),
        (v1, "HTTPRoute", "{parentRefs: [{name: edge}]}", "HTTPRoute shop/r"),
        (v1, "HTTPRoute", "{parentRefs: [{group: example.org, kind: Edge, name: edge}]}", "ignored"),
        (v1, "Gateway", "{gatewayClassName: sealane}", "Gateway shop/r"),
        (v1, "UDPRoute", "{}", "ignored"),
        ("example.org/v1", "TrafficPolicy", "{}", "ignored"),
        (v1, "HttpRoute", ours, "invalid kind"),
        (v1, "HTTPRoute", "", "invalid spec"),
        ("sealane.dev/v1", "TrafficPolicy", "{}", "invalid apiVersion"),
    ] {
        assert_eq!(read(api_version, kind, spec), expected, "{api_version} {kind} {spec}");
    }
}

#[test]
fn a_private_key_is_in_no_backup_and_in_no_error() {
    const KEY: &str = "cHJpdmF0ZQo0";
    let header = "apiVersion: v1\nkind: Secret\nmetadata: {name: tls, namespace: shop}\n";
    let (directory, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for (data, errors) in [
        ("data: {tls.crt: YQ==, tls.key: KEY}\n", 0),
        ("data:\n  tls.key: a\n  KEY: b\n  KEY: c\n", 1),
        ("data:\n  tls.key KEY: [\n", 1),
    ] {
        write(directory.path(), "a.yaml", &[SERVICE, &(header.to_owned() + &data.replace("KEY", KEY))]);
        let files = ManifestDirectory::new(directory.path().to_owned());
        let mut files = files.with_backups(copies.path().to_owned()).unwrap();
        files.scan().unwrap();
        files.backup_job().unwrap()();
        let (events, backup) =
            (files.take_events(), fs::read_to_string(copies.path().join("a.yaml")).unwrap());
        assert!(!format!("{events:?}{backup}").contains(KEY), "{events:?}{backup}");
        assert!(backup.contains(SERVICE));
        // After a restart, a damaged Secret does not count as deleted.
        let (changes, problems) = summarize_events(events);
        assert_eq!(changes, ["+Service shop/web", "+Secret shop/tls"]);
        assert_eq!(problems.unwrap().len(), errors);
    }
}
