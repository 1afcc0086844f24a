//! Chooses the proxy for an API server as `kubectl` does, by the rules of Go's `httpproxy`.

use std::net::IpAddr;

use http::Uri;
use ipnet::IpNet;

/// `configured` is the kubeconfig's `proxy-url`, and `variable` reads the environment.
pub(crate) fn choose(
    server: &Uri,
    configured: Option<String>,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let non_empty = |text: Option<String>| text.filter(|it| !it.is_empty());
    let variable = |name: &str| {
        non_empty(variable(name)).or_else(|| non_empty(variable(&name.to_lowercase())))
    };
    non_empty(configured).or_else(|| {
        let (proxy, default_port) = match server.scheme_str() {
            Some("http") => (variable("HTTP_PROXY")?, 80),
            _ => (variable("HTTPS_PROXY")?, 443),
        };
        let host = server.host()?.trim_matches(['[', ']']).to_lowercase();
        let port = server.port_u16().unwrap_or(default_port);
        let is_loopback =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback());
        let exemptions = variable("NO_PROXY").unwrap_or_default().to_lowercase();
        let is_exempt = is_loopback
            || exemptions
                .split(',')
                .any(|it| matches(it.trim(), &host, port));
        let scheme = if proxy.contains("://") { "" } else { "http://" };
        (!is_exempt).then(|| format!("{scheme}{proxy}"))
    })
}

fn matches(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if let Ok(network) = entry
        .parse::<IpNet>()
        .or_else(|_| entry.parse::<IpAddr>().map(IpNet::from))
    {
        return address.is_some_and(|it| network.contains(&it));
    }
    let name = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
    match (name.strip_prefix("*.").or(name.strip_prefix('.')), address) {
        _ if entry == "*" => true,
        _ if name.is_empty() => false,
        (_, Some(address)) => name.trim_matches(['[', ']']).parse() == Ok(address),
        (Some(parent), None) => host.ends_with(&format!(".{parent}")),
        (None, None) => host == name || host.ends_with(&format!(".{name}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_kubectl() {
        for (server, no_proxy, is_direct) in [
            ("127.0.0.2:6443", "", true),
            ("[::1]", "", true),
            ("localhost", "", true),
            ("api.test", ",, ,a b", false),
            ("api.test", "other,, API.test ,", true),
            ("api.test", "x,*", true),
            ("api.test", "test", true),
            ("api.test", "*.test:443", true),
            ("api.test", ".api.test,pi.test,api.test:6443", false),
            ("10.1.2.3", "10.0.0.0/8", true),
            ("10.1.2.3", "2.3", false),
            ("[fd00::1]:6443", "[fd00::1]:6443", true),
        ] {
            let server = format!("https://{server}").parse().unwrap();
            let variable = |name: &str| match name {
                "https_proxy" => Some("proxy:3128".to_owned()),
                "NO_PROXY" => Some(no_proxy.to_owned()),
                _ => None,
            };
            assert_eq!(
                choose(&server, None, variable).as_deref(),
                (!is_direct).then_some("http://proxy:3128"),
                "{server} {no_proxy}"
            );
            assert_eq!(
                choose(&server, Some("socks5://own".into()), variable).unwrap(),
                "socks5://own"
            );
        }
    }
}
