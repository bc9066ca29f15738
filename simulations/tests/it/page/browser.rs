//! Opens the page in a real browser.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Path of an installed Chromium.
fn browser() -> Option<PathBuf> {
    let names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .flat_map(|folder| names.map(|name| folder.join(name)))
        .find(|program| program.is_file())
}

/// The page after loading.
pub(crate) struct Opened {
    /// The document after its scripts ran, without the scripts.
    pub dom: String,
    /// Messages about the page, from the console and the browser.
    pub complaints: Vec<String>,
}

/// Opens a page without network access.
pub(crate) fn open(page: &str) -> Opened {
    let browser = browser().expect("Chromium is in PATH");
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("page.html");
    // A headless browser may draw no frame before its virtual time is over, so timers replace them.
    let frames = "<script>requestAnimationFrame = draw => setTimeout(draw, 0, 0);</script></head>";
    std::fs::write(&file, page.replace("</head>", frames)).expect("a file");
    let output = Command::new(browser)
        .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run"])
        .args(["--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND"])
        // Virtual time makes the timers of the page independent of the machine.
        .args(["--virtual-time-budget=5000", "--window-size=1400,1000", "--enable-logging=stderr"])
        .arg(format!("--user-data-dir={}", folder.path().join("profile").display()))
        .arg("--dump-dom")
        .arg(url(&file))
        .output()
        .expect("the browser starts");
    let console = String::from_utf8_lossy(&output.stderr);
    let complaints = console
        .lines()
        .filter(|line| line.contains("CONSOLE") || line.contains("Content Security Policy"))
        // On a busy machine, Chromium's own pages complain that their fonts load slowly.
        .filter(|line| !line.contains("source: chrome://"))
        .map(str::to_owned)
        .collect();
    let dom = String::from_utf8_lossy(&output.stdout);
    let (dom, _) = dom
        .split_once("<script type=\"application/json\"")
        .unwrap_or_else(|| panic!("nothing shown: {console}"));
    Opened { dom: dom.to_owned(), complaints }
}

fn url(file: &Path) -> String {
    format!("file://{}", file.display())
}
