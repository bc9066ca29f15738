//! Checks `docs/http-api.md`.

use grapevine_http::Need;

use super::*;

#[tokio::test]
async fn the_page_of_requests_names_every_one_with_its_role() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/http-api.md");
    let page = std::fs::read_to_string(path).unwrap();
    let bench = Bench::new().await;
    let lookup = lookup_api(bench.node.lookup_server(), false);
    let routes = bench.api.needs().chain(lookup.needs());
    for (route, need) in routes.filter(|(route, _)| !route.contains(" /admin")) {
        let role = match need {
            Need::Nothing => "",
            Need::Discovery => "lookup",
            Need::Publish => "publish",
            Need::Consume => "consume",
            Need::Stats => "stats",
            Need::Read => "read",
            Need::Admin => "admin",
        };
        let is_named = page.lines().any(|line| {
            line.split('|').nth(2).is_some_and(|cell| cell.trim() == role)
                && [format!("`{route}`"), format!("`{route}?")]
                    .iter()
                    .any(|request| line.contains(request))
        });
        assert!(is_named, "a table of docs/http-api.md needs a row: | `{route}` | {role} | ... |");
    }
}
