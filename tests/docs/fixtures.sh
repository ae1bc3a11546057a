# shellcheck shell=bash
# Fixtures for the documentation tests. Each page's shell sources this file, and a page calls a
# fixture from a comment that readers do not see: <!-- $ install_fake_claude "Done." -->

# --- Machines ---

# Usage: create_network [PEER...]
# Create the cluster `lab` in drive/net, with these further peers in the same home.
create_network() {
    mkdir drive && peer init drive/net --cluster lab || return
    for name in "$@"; do
        peer join drive/net --name "$name" && peer member admit "$name" || return
    done
    peer tick --all
}

# Add the user's second machine, `server`.
add_server() {
    local command
    command=$(peer member invite server --mine) &&
        (on_second_machine && peer join ~/drive/net --code "${command##* }" --every never) &&
        sync_machines
}

# Tick both machines twice, so that each of them sees the other's responses.
sync_machines() {
    for _ in 1 2; do
        (on_first_machine && peer tick && on_second_machine && peer tick) || return
    done
}

# Run the following commands on a second machine, which has its own home.
on_second_machine() {
    export PEER_HOME=$HOME/laptop
}

# Run the following commands on the first machine again.
on_first_machine() {
    unset PEER_HOME
}

# Usage: create_other_cluster CLUSTER STEWARD
# Create another team's network in CLUSTER/net. Its steward's home is the directory STEWARD.
create_other_cluster() {
    mkdir "$1" && PEER_HOME=$2 LOGNAME=$2 peer init "$1/net" --cluster "$1" --no-passphrase
}

# Usage: print_link_code CLUSTER DIR
print_link_code() {
    peer member invite "$1" --link --via "$2" 2>/dev/null | sed 's/.* //'
}

# Tick all peers until news has crossed two links.
sync_clusters() {
    for _ in 1 2 3 4; do peer tick --all; done
}

# --- Agents ---

# Provide the sample agents, as a clone does.
link_samples() {
    ln -s "$PYTHONPATH/sample_network" .
}

# Usage: install_fake_claude RESULT [COMMAND]
# Put a `claude` on PATH that reads its prompt, runs COMMAND in the task's directory, and reports
# RESULT at a cost of $0.03.
install_fake_claude() {
    _install_claude <<SCRIPT
[ "\$1" != auth ] || exit 0
read -r prompt
${2:-}
echo '$(_result_event 0.03 "\"result\":\"$1\"")'
SCRIPT
}

# Put a `claude` on PATH that does the two tasks of the night in docs/guides/tasks.md.
install_fake_claude_for_shop() {
    install_fake_claude "Done." \
        'case $prompt in *Document*) cp price.txt NEWS ;; *) echo 12 > price.txt ;; esac'
}

# Install the shell script on standard input as `claude`.
_install_claude() {
    mkdir -p "$HOME/bin"
    { echo '#!/bin/sh' && cat; } > "$HOME/bin/claude"
    chmod +x "$HOME/bin/claude"
    export PATH=$HOME/bin:$PATH
}

# Usage: _result_event COST_USD JSON_FIELDS
# Print the event with which Claude Code ends a turn.
_result_event() {
    printf '{"type":"result","usage":{"output_tokens":1800},"total_cost_usd":%s,%s}' "$1" "$2"
}

# Add the agent `books`, a script that always gives the same answer.
add_books() {
    peer agent add books ~/books --run "echo 12 percent." --yes
}

# --- The shop in docs/guides/connections.md ---

# Provide the clerk's directory, its token, and a `claude` that asks for a refund of 20 euros once.
prepare_clerk() {
    mkdir -p ~/agents/clerk && echo made-up-7Qm2Vx9Lk4 > token.txt || return
    echo '{"order": 1042, "amount": 20}' > ~/refund.json
    install_fake_claude "I have dealt with order 1042." \
        "mv ~/refund.json . && peer call shop POST /refunds --file refund.json >&2"
}

# Point the clerk at a local server, which ends with the page.
start_shop() {
    python -m tests.docs.shop ~/agents/clerk/agent.toml > /dev/null 2>&1 &
    until grep -qF 127.0.0.1 ~/agents/clerk/agent.toml; do
        kill -0 $! && sleep 0.2 || return
    done
}

# --- The mailbox in docs/guides/mail.md ---

# Provide the files of a clone, and a `claude` that replies to the mail in its prompt.
prepare_inbox() {
    ln -s "$PYTHONPATH/sample_network" . &&
        install_fake_claude NO_REPLY "python $PYTHONPATH/tests/docs/assistant.py >&2"
}

# Point the team in ~/inbox at local mail servers, which end with the page.
start_mailbox() {
    python -m tests.docs.mailbox ~/inbox > /dev/null 2>&1 &
    until [ -s ~/inbox/password ]; do
        kill -0 $! && sleep 0.2 || return
    done
}

# Store the password that a reader pastes at the prompt, and let their mail arrive.
send_first_mail() {
    peer agent secret assistant MAIL_PASSWORD --file ~/inbox/password && touch ~/inbox/deliver
}

# Usage: wait_for_sent_mail TEXT
# Tick until the SMTP server has a mail with TEXT. Fail after three minutes.
wait_for_sent_mail() {
    local deadline=$((SECONDS + 180))
    until grep -qsF "$1" ~/inbox/sent; do
        ((SECONDS < deadline)) && peer tick > /dev/null && sleep 1 || return
    done
}

# Usage: wait_for COMMAND TEXT
# Tick until `peer COMMAND` prints TEXT. Fail after three minutes.
wait_for() {
    local deadline=$((SECONDS + 180))
    while ((SECONDS < deadline)); do
        peer tick > /dev/null
        peer "$1" | grep -qF "$2" && return
        sleep 1
    done
    return 1
}

# --- Tasks ---

# Usage: wait_for_task PEER PATTERN
# Tick all peers until a line of PEER's task list matches PATTERN. Fail after two minutes.
wait_for_task() {
    local deadline=$((SECONDS + 120))
    while ((SECONDS < deadline)); do
        peer tick --all
        peer task list --all --as "$1" | grep -q "$2" && return
        sleep 0.2
    done
    return 1
}

# Create the git repository `shop`, whose only file holds a wrong price.
create_shop_repository() {
    git init -q -b main shop &&
        echo 1 > shop/price.txt &&
        git -C shop add . &&
        git -C shop -c user.name=Kay -c user.email=kay@example.org commit -qm "Add the price"
}

# Commit a .peer.toml whose check is $1 to the current repository.
commit_check() {
    git config user.name Kay && git config user.email kay@example.org &&
        echo "check = '$1'" > .peer.toml && git add .peer.toml && git commit -qm "Add the check"
}

# Copy the current home, with its keys, to the directory $1.
copy_home() {
    cp -a "${PEER_HOME:-$HOME/.local/share/soma-network}" "$1"
}
