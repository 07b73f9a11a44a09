//! The command of `godwit lock` never runs without the lock, whichever signal `godwit` gets.

use godwit_localcluster::need;

use crate::command_line::one_host;

/// `start` runs a service below a shell and under the lock, and `is_held` asks for that lock.
const SERVICE: &str = r#"
cat >service <<'END'
trap 'echo >>signaled' USR1 USR2 QUIT ALRM
echo $$ >service.pid
while :; do sleep 0.05 || :; done
END
set -m
start() {
    rm -f service.pid signaled
    "$G" lock l --ttl-ms 60000 -- "$@" &
    wrapper=$!
    retry test -s service.pid
    service=$(cat service.pid)
}
is_held() { code=0; g lock l --timeout 0 -- true || code=$?; [ $code = 2 ]; }
state() { cut -d' ' -f3 /proc/$1/stat 2>/dev/null || echo Z; }
is_in() { [ "$(state $1)" = $2 ]; }
ulimit -c 0
"#;

#[tokio::test]
async fn a_signal_reaches_the_service_which_keeps_the_lock_until_it_ends() {
    let (_cluster, sh) = one_host().await;
    // The shell dies of the signal that its child handles.
    let script = r#"
    for signal in USR1 USR2 QUIT ALRM; do
        start sh -c 'sh service; true'
        kill -$signal $wrapper
        retry test -s signaled
        is_held
        kill -RTMIN+1 $wrapper
        wait $wrapper || :
        is_in $service Z
        g lock l --timeout 0 -- true
    done"#;
    sh.run(&format!("{SERVICE}{script}"));
}

#[tokio::test]
async fn the_command_stops_and_dies_with_godwit() {
    let (_cluster, sh) = one_host().await;
    let script = r#"
    start sh service
    for signal in TSTP TTIN TTOU; do
        kill -$signal $wrapper
        retry is_in $wrapper T
        retry is_in $service T
        kill -CONT $wrapper
        retry is_in $service S
    done
    kill -KILL $wrapper
    retry is_in $service Z"#;
    sh.run(&format!("{SERVICE}{script}"));
}

#[tokio::test]
async fn all_descendants_die_with_godwit_its_process_group_or_its_keeper() {
    let (_cluster, sh) = one_host().await;
    let script = r#"
    round=0
    for victim in '$wrapper' '-$wrapper' '$(cat parent.pid)'; do
        for command in 'sh service; true' '(setsid sh service &); exec sleep 600'; do
            # The lock of a killed holder lasts until its lease ends.
            round=$((round + 1))
            rm -f service.pid
            "$G" lock l$round --ttl-ms 60000 -- sh -c "echo \$PPID >parent.pid; $command" &
            wrapper=$!
            retry test -s service.pid
            eval "kill -KILL -- $victim"
            retry is_in $(cat service.pid) Z
        done
    done"#;
    sh.run(&format!("{SERVICE}{script}"));
}

#[tokio::test]
async fn a_service_in_another_process_group_keeps_the_lock_until_it_ends() {
    let (_cluster, sh) = one_host().await;
    // The second service is an orphan before any signal.
    let script = r#"
    for command in 'setsid sh service; true' '(setsid sh service &); exec sleep 600'; do
        start sh -c "$command"
        kill -USR1 $wrapper
        retry test -s signaled
        is_held
        kill -TERM $wrapper
        wait $wrapper || :
        is_in $service Z
    done"#;
    sh.run(&format!("{SERVICE}{script}"));
}

#[tokio::test]
async fn in_a_terminal_a_signal_reaches_the_service_too() {
    if need::lacks(&[need::SCRIPT]) {
        return;
    }
    let (_cluster, sh) = one_host().await;
    let script = r#"
    export G
    sleep 600 | script -qec 'echo $$ >wrapper.pid; exec "$G" lock l -- sh -c "sh service; true"' /dev/null &
    retry test -s service.pid
    kill -USR1 $(cat wrapper.pid)
    retry test -s signaled
    is_held
    kill -TERM $(cat wrapper.pid)
    retry is_in $(cat service.pid) Z
    g lock l -- true"#;
    sh.run(&format!("{SERVICE}{script}"));
}
