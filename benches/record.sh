# Lets a script print its results in the format of support/records.rs.

# record CASE SUBJECT METRIC VALUE: the round is $seed. Fails unless the value is a number.
record() {
    jq -cn --arg case "$1" --arg subject "$2" --arg metric "$3" --arg round "$seed" --arg value "$4" \
        '{$case, $subject, $metric, round: ($round | tonumber), value: ($value | tonumber)}'
}
export seed
