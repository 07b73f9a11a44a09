//! The programs in `client/sdk/examples` run against real hosts.

#[path = "../../../client/sdk/examples/accounts.rs"]
mod accounts;
#[path = "../../../client/sdk/examples/basics.rs"]
mod basics;
#[path = "../../../client/sdk/examples/discovery.rs"]
mod discovery;
#[path = "../../../client/sdk/examples/transfer.rs"]
mod transfer;

use super::programs;

#[test]
fn basics_runs() {
    let expected = "fruit/apple = green\nfruit/banana = yellow\nfruit/apple was red\n";
    programs::check("examples::basics_runs", basics::main, expected);
}

#[test]
fn discovery_runs() {
    let expected = "services/web/1 is at 127.0.0.1:8080\nservices/web/1 is gone\n";
    programs::check("examples::discovery_runs", discovery::main, expected);
}

#[test]
fn transfer_runs() {
    programs::check(
        "examples::transfer_runs",
        transfer::main,
        "checking: 40, savings: 60\n",
    );
}

#[test]
fn accounts_runs() {
    let expected = "refused: the email is taken\nbalances: [70, 80]\nsession's balance: 70\ntotal: 150\n";
    programs::check("examples::accounts_runs", accounts::main, expected);
}
