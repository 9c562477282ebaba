for have in $(rpm -q --queryformat '%{NEVRA} ' "$name"); do
  if [ "$have" = "$nevra" ]; then
    printf 'installed\n'
    exit 0
  fi
done
