# Prints the HTTP status of each URL, or 000 if there is no response. Changes nothing.
# Arguments: the number of URLs, then the URLs.
set -eu
command -v curl >/dev/null
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r url
  count=$((count - 1))
  curl --silent --head --location --globoff --noproxy '*' --max-time 10 --output /dev/null --write-out '%{http_code}\n' --url "$url" || true
done
