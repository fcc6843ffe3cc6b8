# Compares the counts of a simulated run with their limits, and fails if one is too high or missing.
. as $run
| [$limits[0][.scenario] | paths(numbers) as $path
    | {name: ($path | join(".")), limit: getpath($path), count: ($run | getpath($path))}]
| (.[] | "\($run.scenario): \(.name) \(.count), at most \(.limit)"),
  (map(select(.count == null or .count > .limit).name) | select(length > 0) | error("too high: \(join(", "))"))
