//! Adapts the routers to a CDN or a load balancer in front of the proxy. This module does no I/O.

use serde_json::{Value, json};
use skep_model::{
    labels::scoped::Subnet,
    routes::proxy::{HTTP, HTTPS, Proxies},
};

/// Above the priority of the redirection to HTTPS, and below that of ACME challenges.
const FIRST_PRIORITY: usize = 1_100_000;

/// The other proxies that an admin trusts.
pub(crate) struct Front {
    subnets: Vec<String>,
    /// The middlewares that an admin has given to all routes of port 443.
    common: Vec<String>,
}

impl Front {
    /// Returns `None` if the proxy trusts no other one.
    pub fn of(proxies: &Proxies<'_>) -> Option<Self> {
        let subnets = Vec::from_iter(proxies.trusted().iter().map(Subnet::to_string));
        let common = proxies.list("entrypoints_websecure_http_middlewares");
        (!subnets.is_empty()).then(|| Self {
            subnets,
            common: common.map(str::to_owned).collect(),
        })
    }

    fn is_trusted(&self) -> String {
        let calls = self
            .subnets
            .iter()
            .map(|subnet| format!("ClientIP(`{subnet}`)"));
        format!("({})", Vec::from_iter(calls).join(" || "))
    }

    /// Gives a router with an allow-list a twin for forwarded requests. Traefik's allow-list reads either the address of
    /// the connection or `X-Forwarded-For`, and only a trusted proxy may set that header.
    pub fn split(&self, http: &mut Value, router: &str, allow_list: &str) {
        let is_forwarded = format!(
            "({} && HeaderRegexp(`X-Forwarded-For`, `.`))",
            self.is_trusted()
        );
        let (mut list, mut twin) = (
            http["middlewares"][allow_list].clone(),
            http["routers"][router].clone(),
        );
        list["ipAllowList"]["ipStrategy"] = json!({ "excludedIPs": self.subnets });
        let (list_name, rule) = (format!("{allow_list}:forwarded"), text(&twin["rule"]));
        for name in twin["middlewares"].as_array_mut().into_iter().flatten() {
            if name == allow_list {
                *name = list_name.as_str().into();
            }
        }
        twin["rule"] = format!("{rule} && {is_forwarded}").into();
        http["routers"][router]["rule"] = format!("{rule} && !{is_forwarded}").into();
        http["routers"][format!("{router}:forwarded")] = twin;
        http["middlewares"][list_name] = list;
    }

    /// Copies the routers of port 443 to port 80, for the requests that a trusted proxy has received over HTTPS. A
    /// redirect would send those in a circle. `closed` is a service without servers.
    pub fn serve_port_80(&self, http: &mut Value, closed: &str) {
        let is_secure = format!(
            "{} && Header(`X-Forwarded-Proto`, `https`)",
            self.is_trusted()
        );
        let routers = http["routers"].as_object().into_iter().flatten();
        let mut routers = Vec::from_iter(routers.filter_map(|(name, router)| {
            let is_on_https = router["entryPoints"]
                .as_array()?
                .iter()
                .any(|own| own == HTTPS);
            // Port 80 cannot ask for a client certificate. The barrier of such a router answers.
            let has_tls_options = !["", "default"].contains(&&*text(&router["tls"]["options"]));
            (is_on_https && !has_tls_options).then(|| (name.clone(), router.clone()))
        }));
        routers.sort_by_key(|(_, router)| router["priority"].as_i64());
        routers.insert(
            0,
            (
                closed.to_owned(),
                json!({ "rule": "PathPrefix(`/`)", "service": closed }),
            ),
        );
        for (priority, (name, mut router)) in (FIRST_PRIORITY..).zip(routers) {
            let own = router["middlewares"]
                .as_array()
                .into_iter()
                .flatten()
                .map(text);
            let middlewares = Vec::from_iter(self.common.iter().cloned().chain(own));
            router["rule"] = format!("{} && {is_secure}", text(&router["rule"])).into();
            (router["priority"], router["entryPoints"]) = (priority.into(), json!([HTTP]));
            (router["middlewares"], router["tls"]) = (middlewares.into(), Value::Null);
            http["routers"][format!("{name}::80")] = router;
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_80_gets_the_same_order_and_no_route_with_a_client_certificate() {
        let front = Front {
            subnets: vec!["192.0.2.0/24".to_owned()],
            common: vec!["all@file".to_owned()],
        };
        let router = |priority: i64, tls: Value| json!({ "rule": "R", "priority": priority, "entryPoints": [HTTPS], "tls": tls, "middlewares": ["own"] });
        let mut http = json!({ "routers": {
            "high": router(i64::MAX / 2, "true".into()),
            "low": router(-5, Value::Null),
            "strict": router(9, json!({ "options": "clients@file" })),
        } });
        front.serve_port_80(&mut http, "closed");
        let priorities = ["closed", "low", "high", "strict"]
            .map(|name| http["routers"][format!("{name}::80")]["priority"].as_u64());
        assert_eq!(
            priorities,
            [Some(1_100_000), Some(1_100_001), Some(1_100_002), None]
        );
        let expected = json!({
            "rule": "R && (ClientIP(`192.0.2.0/24`)) && Header(`X-Forwarded-Proto`, `https`)",
            "priority": 1_100_002, "entryPoints": [HTTP], "tls": null, "middlewares": ["all@file", "own"],
        });
        assert_eq!(http["routers"]["high::80"], expected);
    }
}
