//! Uploads, certificate formats, the last use of services and a large site, against the real nginx
//! and dnsmasq.

use serde_json::{Value, json};

use crate::containers::Host;
use crate::invalid_entries::{run, service, snapshot};
use crate::lab::SITE;

pub(crate) fn run_all(host: &Host) {
    uploads_pass_and_used_services_are_reported(host);
    certificates_that_nginx_can_serve_are_accepted(host);
    large_isolated_site_gets_ports_and_leases(host);
}

// rule CHK-12
fn uploads_pass_and_used_services_are_reported(host: &Host) {
    let port = host.backend.port();
    let http = |name: &str, port: u16, auth_required: bool| json!({"type": "http", "port": port, "host": name, "domain": "example.com", "auth_required": auth_required});
    let stream =
        |kind: &str, external: u16| json!({"type": kind, "port": port, "external_port": external});
    let mut closed = http("closed", port, true);
    closed["domain"] = "example.org".into();
    // The IDs count from 1.
    let services = [
        http("app", port, true),
        http("denied", port, true),
        closed,
        http("idle", port, false),
        stream("tcp", 2005),
        stream("tcp", 2006),
        stream("udp", 2007),
        stream("tcp", 2008),
        http("later", port, false),
    ];
    let mut site = crate::lab::site();
    let auth_server = format!("http://{}", host.backend);
    site["domains"] =
        json!([{"name": "example.com", "auth_server": auth_server}, {"name": "example.org"}]);
    site["nodes"][0]["containers"] =
        json!([{"hostname": "web", "ipv4_address": host.backend.ip(), "services": services}]);
    let site = serde_json::from_value(site).unwrap();
    host.portal.manager.put_site(SITE, site).unwrap();
    host.run();
    assert_eq!(host.reported_status("nginx"), "success");
    host.wait_until_served("https://app.example.com/");

    let upload = |name: &str, options: &str| {
        host.sh(&format!(
            "head -c 2097152 /dev/zero | curl -sk {options} --resolve {name}:443:127.0.0.1 --data-binary @- -w '%{{http_code}}' https://{name}/ || true"
        ))
    };
    for version in ["--http1.1", "--http2"] {
        let response = upload("app.example.com", version);
        assert!(
            response.contains(r#""bytes":2097152"#) && response.ends_with("200"),
            "{response}"
        );
    }
    assert_eq!(
        upload("denied.example.com", "--http1.1 -o /dev/null"),
        "302"
    );
    assert_eq!(
        upload("closed.example.org", "--http1.1 -o /dev/null"),
        "503"
    );
    assert_eq!(
        host.status("https://denied.example.com/oauth2/sign_in"),
        200
    );

    // One TCP session ends. Another one and a UDP session stay open.
    host.sh("curl -s http://127.0.0.1:2005/");
    let udp_backend = std::net::UdpSocket::bind(host.backend).unwrap();
    host.sh(
        "systemd-run --quiet bash -c 'exec 3<> /dev/tcp/127.0.0.1/2006; \
         echo > /dev/udp/127.0.0.1/2007; sleep infinity'",
    );
    udp_backend
        .set_read_timeout(Some(crate::lab::TIMEOUT))
        .unwrap();
    udp_backend.recv(&mut [0; 8]).unwrap();
    let reports = || -> Vec<_> {
        host.portal
            .manager
            .last_access()
            .into_iter()
            .map(|it| (it.service, it.reports))
            .collect()
    };
    host.run();
    assert_eq!(reports(), [(1, 1), (5, 1), (6, 1), (7, 1)]);

    // The operator's setting does not disable the reports.
    host.write(
        "/etc/nginx/conf.d/quiet.conf",
        "access_log off; map_hash_bucket_size 128;",
    );
    host.run();
    host.wait_until("the next service is reported", |host| {
        host.status("https://app.example.com/");
        host.status("https://later.example.com/");
        host.run();
        reports().len() > 4
    });
    assert_eq!(reports(), [(1, 1), (5, 1), (6, 1), (7, 1), (9, 1)]);
    let leftovers = ". /etc/environment; cat /var/log/nginx/last-use.log; grep -hF $API_KEY /etc/nginx/nginx.conf; grep -E 'uninitialized|optimal' /var/log/nginx/error.log; true";
    assert_eq!(host.sh(leftovers), "");
}

// rule SVC-8
fn certificates_that_nginx_can_serve_are_accepted(host: &Host) {
    let variants = [
        (
            "trusted",
            "openssl x509 -in $c -addtrust serverAuth -trustout -out $c.new && mv $c.new $c",
        ),
        ("legacy", "sed -i 's/ CERTIFICATE/ X509 CERTIFICATE/' $c"),
        ("bom", r"sed -i '1s/^/\xef\xbb\xbf/' $c $k"),
        ("combined", "cat $k >> $c && cp $c $k"),
        (
            "encrypted",
            "openssl pkey -in $k -aes128 -passout pass:phrase -out $k.new && mv $k.new $k",
        ),
        (
            "compressed",
            "openssl ec -in $k -conv_form compressed | openssl req -x509 -key /dev/stdin -subj /CN=a -out $c",
        ),
        // nginx loads this pair, but cannot complete a handshake.
        ("mixed", "openssl genrsa 2048 > $k"),
    ];
    host.sh("echo phrase > /etc/nginx/phrases; \
         echo 'ssl_password_file phrases;' > /etc/nginx/conf.d/phrases.conf");
    let services = variants.map(|(name, script)| {
        let domain = format!("{name}.example");
        host.create_certificate(&domain);
        host.sh(&format!(
            "c=/etc/ssl/certs/{domain}.crt k=/etc/ssl/private/{domain}.key; {script}"
        ));
        service(host, "web", &domain, None)
    });
    let (_, report) = run(host, "", &snapshot(&services));
    assert_eq!(
        report["services"]["nginx"]["detail"],
        "no certificate for mixed.example: the key does not match the certificate"
    );
    for (name, _) in &variants[..variants.len() - 1] {
        host.wait_until_served(&format!("https://web.{name}.example/"));
    }
}

/// The site has more ports than systemd's default limit of open files, more leases than dnsmasq's
/// default limit, and neither a gateway nor forwarders.
fn large_isolated_site_gets_ports_and_leases(host: &Host) {
    host.write(
        "/etc/systemd/network/client.network",
        "[Match]\nName=client\n[Network]\nDHCP=ipv4\n",
    );
    host.sh(r#"chmod 644 /etc/systemd/network/client.network
        ip link add site type veth peer name client address 02:00:00:00:00:01
        ip address add 10.9.0.2/16 dev site && ip link set site up
        systemctl kill --signal=KILL dnsmasq
        for n in $(seq 1000 2099); do echo "0 02:00:00:01:${n%??}:${n#??} 10.9.$((n / 100)).$((n % 100 + 1)) * *"; done > /var/lib/misc/dnsmasq.leases"#);
    let mut site = snapshot(&[]);
    site["site"] = json!({
        "id": 1, "internalDomain": "lab.internal", "dhcpRange": "10.9.1.1,10.9.99.1", "subnetMask": "255.255.0.0",
        "gateway": null, "dnsForwarders": null,
        "nodes": [{"containers": [{"hostname": "web", "ipv4Address": "10.9.0.11", "macAddress": "02:00:00:00:00:01"}]}],
    });
    let streams = (3_000..4_200).map(|port| {
        json!({"internalPort": host.backend.port(), "container": {"ipv4Address": host.backend.ip()}, "externalPort": port, "protocol": "tcp"})
    });
    site["nginx"]["streamServices"] = streams.collect::<Value>();
    let (_, report) = run(host, "", &site);
    for name in ["nginx", "dnsmasq"] {
        assert_eq!(
            report["services"][name],
            json!({"state": "active", "lastApply": "success"})
        );
    }
    let last_port = "curl -s http://127.0.0.1:4199/stream";
    assert!(host.sh(last_port).contains("/stream"));
    assert!(
        host.sh(&format!("systemctl restart nginx && {last_port}"))
            .contains("/stream")
    );

    host.sh("systemctl start systemd-networkd");
    let lease = || host.sh("cat /run/systemd/netif/leases/* 2> /dev/null; true");
    host.wait_until("the client has a lease", |_| !lease().is_empty());
    let lease = lease();
    assert!(
        lease.contains("\nADDRESS=10.9.0.11\n") && !lease.contains("ROUTER="),
        "{lease}"
    );
    assert_eq!(
        host.resolve("web.lab.internal"),
        Some([10, 9, 0, 11].into())
    );
}
