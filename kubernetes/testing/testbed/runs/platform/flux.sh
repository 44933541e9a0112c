# shellcheck shell=bash disable=SC2154 # cluster.sh sets the variables
# Flux deploys the chart of a site from a git repository on host 5.

flux_images() {
  local name root=$out/image
  for name in source-controller helm-controller; do
    rm -rf "$root"
    install -D "$programs/$name" "$root/$name"
    "$testbed/images/manage" tree "$root" '' "{\"Entrypoint\": [\"/$name\"], \"User\": \"65534:65534\"}" \
      "$(grep -om1 "ghcr.io/fluxcd/$name:.*" "$programs/flux.yaml")"
  done
  rm -r "${root:?}"/*
  "$testbed/images/manage" tree "$root" curl '{}' docker.io/curlimages/curl:8
}

site_git() { hosts run 5 git -C /var/lib/site -c user.name=test -c user.email=test@example.com "$@"; }
site_shows() {
  [ "$(hosts run 5 curl -fsS -m 10 --cacert "$out/root.pem" --connect-to "::$virtual_ip:" https://shop.example.com)" = "edition $1" ]
}

flux_install() {
  hosts run 5 mkdir -p /var/lib/site /run/www/cgi-bin
  hosts run 5 cp -r "$testbed/runs/platform/chart" /var/lib/site
  site_git init -q -b main
  site_git add .
  site_git commit -qm 'Add the chart'
  hosts run 5 ln -s "$(git --exec-path)/git-http-backend" /run/www/cgi-bin/git
  hosts start 5 git env GIT_PROJECT_ROOT=/var/lib GIT_HTTP_EXPORT_ALL=1 busybox httpd -f -p 8080 -h /run/www
  admin kubectl apply --server-side -f "$programs/flux.yaml"
  admin kubectl -n flux-system wait --for=condition=Available deployment --all --timeout 10m
  admin kubectl apply -f "$testbed/runs/platform/flux.yaml"
  admin kubectl -n shop wait --for=condition=Ready helmrelease/site --timeout 10m
  eventually site_shows first
}

# A commit replaces all pods of the site, after a Job that is Helm's hook.
flux_check() {
  local edition=e$EPOCHSECONDS commit
  echo "edition: $edition" | hosts run 5 tee /var/lib/site/chart/values.yaml
  site_git commit -qam "Publish $edition"
  commit=$(site_git rev-parse --short=12 HEAD)
  admin kubectl -n shop wait helmrelease/site --timeout 5m "--for=jsonpath={.status.history[0].chartVersion}=1.0.0+$commit"
  admin kubectl -n shop wait helmrelease/site --timeout 5m --for=condition=Ready
  patience=30 eventually site_shows "$edition"
}
