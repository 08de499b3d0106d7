//! Checks and sorts the peer URLs of a request, as etcd does.
//!
//! Source: etcd's `client/pkg/types/urls.go`.

use axum::http::Uri;

/// Checks the peer URLs, and returns them trimmed and sorted.
///
/// # Errors
///
/// etcd's error text if the list is empty or a URL is invalid. The v2 API answers with it.
pub(in crate::api) fn normalize_peer_urls(given: &[String]) -> Result<Vec<String>, String> {
    if given.is_empty() {
        return Err("no valid URLs given".to_owned());
    }

    let mut urls = given.iter().map(|url| check_url(url.trim())).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    Ok(urls)
}

fn check_url(url: &str) -> Result<String, String> {
    let Some((scheme, rest)) = url.split_once("://") else {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {url}"));
    };
    match scheme {
        "unix" | "unixs" => return Ok(url.to_owned()),
        "http" | "https" => {}
        _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {url}")),
    }

    let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // This accepts IPv6 addresses in brackets, and requires a numeric port.
    let port = format!("http://{host}").parse::<Uri>().ok().and_then(|uri| uri.port_u16());
    if port.is_none() || host.contains('@') {
        return Err(format!("URL address does not have the form \"host:port\": {url}"));
    }
    if !path.is_empty() {
        return Err(format!("URL must not contain a path: {url}"));
    }

    Ok(url.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_sorted_and_invalid_ones_are_refused_with_etcds_errors() {
        let strings = |urls: &[&str]| urls.iter().map(ToString::to_string).collect::<Vec<_>>();
        let good = strings(&["http://b:2", " http://[::1]:1 ", "https://a:1", "unix://x:1"]);
        let sorted = strings(&["http://[::1]:1", "http://b:2", "https://a:1", "unix://x:1"]);
        assert_eq!(normalize_peer_urls(&good), Ok(sorted));
        assert_eq!(normalize_peer_urls(&[]), Err("no valid URLs given".to_owned()));

        for (bad, words) in [
            ("ftp://x:1", "URL scheme must be http"),
            ("a:1", "URL scheme must be http"),
            ("http://a", "does not have the form"),
            ("http://a:b", "does not have the form"),
            ("http://a:1:2", "does not have the form"),
            ("http://:70000", "does not have the form"),
            ("http://a:1/", "must not contain a path"),
            ("http://a:1/x", "must not contain a path"),
        ] {
            let refused = normalize_peer_urls(&strings(&["http://b:2", bad])).unwrap_err();
            assert!(refused.contains(words) && refused.ends_with(bad), "{refused}");
        }
    }
}
