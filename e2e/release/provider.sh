# The provider's commands of docs/fleet.md, for one container named $SERVER on the network of the same name.

create-server() {
  mkdir -p root/var/lib/cloud/seed/nocloud root/etc/{cloud/cloud.cfg.d,rancher/k3s,systemd/system}
  # If the agent ignored `server_id`, it would query the guide's file server, which logs the request.
  sed "/^ *node_name:/a\\      metadata_url: http://$ADDRESS:8000/metadata" "$2" > root/var/lib/cloud/seed/nocloud/user-data
  echo "instance-id: $1" > root/var/lib/cloud/seed/nocloud/meta-data
  # cloud-init must read only those files. Docker owns the network, and the image has no locales.
  printf '%s\n' 'datasource_list: [ NoCloud ]' 'network: {config: disabled}' 'preserve_hostname: true' 'locale: false' \
    > root/etc/cloud/cloud.cfg.d/99-test.cfg
  printf '[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n' > root/etc/systemd/system/k3s.service
  "$K3S_API" "$1" "$ADDRESS:6443" > root/etc/rancher/k3s/k3s.yaml &
  until grep -qs users: root/etc/rancher/k3s/k3s.yaml; do sleep 1; done

  docker create --name "$SERVER" --network "$SERVER" --dns 127.0.0.1 --add-host s3.example.com:127.0.0.1 --pull never \
    --cap-add SYS_ADMIN --security-opt apparmor=unconfined --cgroupns private --tmpfs /run --tmpfs /run/lock --tmpfs /tmp \
    "$SERVER_IMAGE"
  docker cp root/. "$SERVER:/"
  # The first download fails, so cloud-init has to retry.
  mv files files.away
  docker start "$SERVER"
  until grep -q 'tar.gz .* 404' files.log; do sleep 1; done
  mv files.away files
}

ssh() {
  shift
  docker exec --interactive "$SERVER" sh -c "$*"
}
