//! The Elastic IPs of AWS, with the rules that moto lacks: a private address has one public address, a
//! new one displaces it, and a policy names resources. The identifiers are those of the shipped policy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::Value;

use crate::routed::{VIP, addresses};
use crate::three_nodes::ECHO;
use crate::{Host, Result, run};

use super::Request;

/// The policy that the package ships.
pub const POLICY: &str = include_str!("../../../../conf/aws-policy.json");

/// An account with three instances.
#[derive(Debug, Default)]
pub struct Ec2 {
    /// The secondary private addresses of each node.
    pub secondary: [Vec<IpAddr>; 3],
    /// The public address of each private one.
    pub public: BTreeMap<IpAddr, Ipv4Addr>,
    /// The public addresses that came with their instance, and so are no Elastic IPs.
    pub automatic: BTreeSet<Ipv4Addr>,
    /// Without a VPC endpoint, a node needs a public address on its primary one to reach the API.
    pub has_endpoint: bool,
}

impl Ec2 {
    fn privates(&self, n: usize) -> Vec<IpAddr> {
        [&addresses(n, 2)[..1], &self.secondary[n]].concat()
    }

    pub(super) fn metadata(&self, n: usize, path: &str) -> Option<String> {
        let privates = self.privates(n);
        let publics = privates.iter().filter_map(|private| self.public.get(private));
        let lines = match path.trim_start_matches("network/interfaces/macs/m/") {
            "placement/region" => vec!["us-east-1".to_owned()],
            "mac" => vec!["m".to_owned()],
            "interface-id" => vec![interface(n)],
            "local-ipv4s" => privates.iter().map(ToString::to_string).collect(),
            "public-ipv4s" => publics.map(ToString::to_string).collect(),
            "iam/security-credentials/" => vec!["vipd".to_owned()],
            "iam/security-credentials/vipd" => {
                vec![r#"{"AccessKeyId": "a", "SecretAccessKey": "b", "Token": "c"}"#.to_owned()]
            }
            _ => Vec::new(),
        };
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    pub(super) fn answer(&mut self, request: &Request, router: &Host) -> (u16, String) {
        let is_public = self.public.contains_key(&addresses(request.node, 2)[0]);
        let form: BTreeMap<_, _> =
            request.body.split('&').filter_map(|field| field.split_once('=')).collect();
        let result = match form.get("Action").copied() {
            _ if !(is_public || self.has_endpoint || request.is_proxied) => Err("Unreachable"),
            Some("DescribeAddresses") => Ok(self.describe(&form)),
            Some("AssociateAddress") => self.associate(&form, router),
            _ => Err("InvalidAction"),
        };
        match result {
            Ok(text) => (200, text),
            Err(code) => (400, format!("<Code>{code}</Code>")),
        }
    }

    fn describe(&self, form: &BTreeMap<&str, &str>) -> String {
        let wanted = form.get("PublicIp.1").and_then(|ip| ip.parse().ok());
        let mut items = String::new();
        for n in 0..3 {
            let eni = interface(n);
            let is_listed = form.get("Filter.1.Value.1") == Some(&eni.as_str());
            for private in self.privates(n) {
                if let Some(&public) = self.public.get(&private)
                    && !self.automatic.contains(&public)
                    && (is_listed || wanted == Some(public))
                {
                    let mut place = format!("<networkInterfaceId>{eni}</networkInterfaceId>");
                    let _ = write!(place, "<privateIpAddress>{private}</privateIpAddress>");
                    items += &item(public, &place);
                }
            }
        }
        match wanted {
            Some(public) if items.is_empty() => item(public, ""),
            _ => items,
        }
    }

    fn associate(
        &mut self,
        form: &BTreeMap<&str, &str>,
        router: &Host,
    ) -> std::result::Result<String, &'static str> {
        let field = |name| form.get(name).copied().ok_or("MissingParameter");
        let eni = field("NetworkInterfaceId")?;
        if !may_associate("elastic-ip", field("AllocationId")?)
            || !may_associate("network-interface", eni)
        {
            return Err("UnauthorizedOperation");
        }
        let n =
            (0..3).find(|n| interface(*n) == eni).ok_or("InvalidNetworkInterfaceID.NotFound")?;
        let is_meant =
            |ip: &IpAddr| form.get("PrivateIpAddress").is_none_or(|text| text.parse() == Ok(*ip));
        let private = self.privates(n).into_iter().find(is_meant).ok_or("InvalidParameterValue")?;
        // The policy allows no other Elastic IP.
        self.public.retain(|_, public| *public != VIP);
        self.public.insert(private, VIP);
        translate(router, private).map_err(|_| "InternalError")?;
        Ok("<return>true</return>".to_owned())
    }
}

fn interface(n: usize) -> String {
    format!("eni-HOST{}", n + 1)
}

fn item(public: Ipv4Addr, place: &str) -> String {
    let id = if public == VIP { "eipalloc-VIP" } else { "eipalloc-other" };
    format!("<item><publicIp>{public}</publicIp><allocationId>{id}</allocationId>{place}</item>")
}

fn may_associate(kind: &str, id: &str) -> bool {
    let policy: Value = serde_json::from_str(POLICY).unwrap_or_default();
    let has = |list: &Value, text: &str| {
        list == "*" || list.as_array().is_some_and(|list| list.contains(&text.into()))
    };
    policy["Statement"].as_array().into_iter().flatten().any(|statement| {
        has(&statement["Action"], "ec2:AssociateAddress")
            && has(&statement["Resource"], &format!("arn:aws:ec2:REGION:ACCOUNT:{kind}/{id}"))
    })
}

/// Leads the clients of [`VIP`] to `private`, including those that have already sent packets.
fn translate(router: &Host, private: IpAddr) -> Result {
    let rules = format!(
        "add table ip elastic; flush table ip elastic; \
         add chain ip elastic both {{ type filter hook prerouting priority raw; }}; \
         add rule ip elastic both ip daddr {VIP} ip daddr set {private}; \
         add rule ip elastic both ip saddr {private} udp sport {ECHO} ip saddr set {VIP}"
    );
    run::stdout(&["ip", "netns", "exec", router.namespace(), "nft", &rules]).map(drop)
}
