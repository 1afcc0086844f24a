# Installs a package with the Node agent's files, replaces it with one that has our maintainer scripts (from /opt/deb), restarts
# nginx, and prints the timer's state.
install_package() {
  printf 'Package: opensource-agent\nVersion: %s\nArchitecture: all\nMaintainer: test\nDescription: test\n' "$2" > "$1/DEBIAN/control"
  dpkg-deb --build "$1" "$1.deb"
  dpkg --install "$1.deb"
}

cd /srv
old=old/opt/opensource-server
mkdir -p old/DEBIAN new/DEBIAN $old/agent/dist $old/agent/njs $old/error-pages old/var/cache/nginx/auth_cache
touch $old/agent/dist/index.js
echo 'export default { record: r => r.return(200, "script ") };' > $old/agent/njs/accounting.js
printf page > $old/error-pages/502.html
install_package old 2026.11.1
cat > /etc/nginx/nginx.conf <<'END'
user www-data;
pid /run/nginx.pid;
include /etc/nginx/modules-enabled/*.conf;
events {}
http {
  js_import accounting from /opt/opensource-server/agent/njs/accounting.js;
  proxy_cache_path /var/cache/nginx/auth_cache levels=1:2 keys_zone=auth_cache:1m;
  js_var $osaas_api_key "canary";
  server {
    listen 80;
    root /opt/opensource-server/error-pages;
    location /script { js_content accounting.record; }
  }
}
END
chmod 600 /etc/nginx/nginx.conf
systemctl --quiet enable opensource-agent.timer

install -m 755 /opt/deb/* new/DEBIAN/
install_package new 1:0.2.0
test ! -e /opt/opensource-server/agent
test "$(stat -c %a /etc/nginx/nginx.conf)" = 600
systemctl restart nginx
systemctl show --value -p ActiveState -p UnitFileState opensource-agent.timer
