# Makes waystation.toml of the table that `waystation settings` prints: each setting with its meaning, range and default.

BEGIN {
    FS = " *\\| *"
    print "# Settings of Waystation, read when the relay starts. A line that is commented out shows the default; \"\" is unset."
    print "# Uncomment only what you change: some defaults follow from other settings, and the relay does not start"
    print "# with a secret or another lock that is set but empty."
    print "#"
    print "#   sudo waystation check-config --config /etc/waystation/waystation.toml   # names every error"
    print "#   sudo waystation admin reload                                            # applies rates and quotas"
    print "#   sudo systemctl restart waystation                                       # drains first"
    print "#"
    print "# Relative paths begin at /var/lib/waystation. Only root and the relay can read this file, so it may hold secrets."
}

# Columns: setting, default, range, aliases, meaning.
$2 ~ /^`RELAY_/ {
    name = tolower(substr(unquoted($2), length("RELAY_") + 1))
    printf "\n# %s.\n# Takes %s.\n#%s = %s\n", $6, $4, name, toml($3)
}

function unquoted(cell) {
    gsub(/`/, "", cell)
    return cell
}

function toml(default) {
    if (default == "unset") return "\"\""
    default = unquoted(default)
    return default ~ /^([0-9.]+|true|false)$/ ? default : "\"" default "\""
}
