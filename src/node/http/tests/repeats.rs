//! Parameters that a request has more than once.

use super::*;

/// The paths that nsqd or nsqlookupd has too, and routes that read no parameter.
const FIRST_VALUE_COUNTS: &str = "/ping /info /stats /pub /mpub /topic/create /topic/delete \
    /topic/empty /topic/pause /topic/unpause /channel/create /channel/delete /channel/empty \
    /channel/pause /channel/unpause /config/{opt} /lookup /topics /channels /nodes \
    /members /metrics /health/cluster";

fn refusal(name: &str) -> String {
    error(400, &format!("REPEATED_ARG: {name} takes one value, and the request has several"))
}

#[tokio::test]
async fn every_route_that_nsq_lacks_refuses_a_repeated_parameter() {
    let bench = Bench::new().await;
    for (route, _) in bench.api.needs() {
        let (method, path) = route.split_once(' ').unwrap();
        if !FIRST_VALUE_COUNTS.split(' ').any(|it| it == path) && !path.starts_with("/admin") {
            let answer = bench.ask(method, &format!("{path}?topic=a&topic=b"), "").await;
            assert_eq!(answer, refusal("topic"), "{route}");
        }
    }
}

#[tokio::test]
async fn on_routes_of_nsq_only_its_own_parameters_may_be_repeated() {
    let bench = Bench::new().await;
    assert_eq!(bench.post("/topic/create?topic=t&topic=other").await, "200 ");
    assert_eq!(bench.post("/channel/create?topic=t&channel=c&channel=other").await, "200 ");
    for (method, uri, name) in [
        ("POST", "/channel/create?topic=t&channel=d&from=oldest&from=newest", "from"),
        ("POST", "/topic/delete?topic=t&name=false&name=true", "name"),
        ("POST", "/channel/delete?topic=t&channel=c&name=false&name=true", "name"),
        ("GET", "/stats?topics=a&topics=b", "topics"),
        ("GET", "/lookup?topic=t&wait=1s&wait=2s", "wait"),
        ("POST", "/dead/make?topic=t&channel=c&id=1&id=2", "id"),
        ("GET", "/admin/topics/t/c/dead?contains=a&contains=b", "contains"),
        ("GET", "/admin/channels?q=a&q=b", "q"),
        ("GET", "/admin/api/channels?sort=a&sort=b", "sort"),
    ] {
        assert_eq!(bench.ask(method, uri, "").await, refusal(name), "{uri}");
    }
    let same = bench.ask("GET", "/topic/peek?topic=t&count=1&count=1", "").await;
    assert_eq!(same, r#"200 {"messages":[]}"#);
}

#[tokio::test]
async fn no_route_that_nsq_lacks_ignores_a_parameter_in_the_body() {
    let bench = Bench::new().await;
    for (route, _) in bench.api.needs() {
        let (method, path) = route.split_once(' ').unwrap();
        let is_own = !FIRST_VALUE_COUNTS.split(' ').any(|it| it == path);
        if method == "POST" && (is_own || path == "/channel/create") && !path.starts_with("/admin")
        {
            for body in ["from=oldest", r#"{"from":"oldest"}"#] {
                let answer = bench.ask(method, &format!("{path}?topic=t&channel=c"), body).await;
                assert!(answer.contains("PARAMETERS_IN_BODY"), "{route}: {answer}");
            }
        }
    }
    assert_eq!(bench.ask("POST", "/topic/create?topic=t", "topic=u").await, "200 ");
}
