//! Compares custom resources with kube-apiserver's: random schemas, objects, and writes by several managers.
//!
//! Both commands run on a test machine, so they need root. `docs/development/testing.md` has examples.

#[path = "../../tests/common/mod.rs"]
mod common;
#[path = "../../tests/custom/mod.rs"]
mod custom;
mod random;
mod schemas;
#[allow(dead_code, reason = "the tests use the rest")]
#[path = "../../tests/common/server.rs"]
mod server;
mod values;
mod writes;

use std::{
    cell::Cell,
    env,
    fs::{self, File},
    io::Write,
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode},
    time::Duration,
};

use api_client::{Body, Client, Token, Trust};
use flate2::{Compression, write::GzEncoder};
use futures::{StreamExt, stream};
use http::{Request, Response};
use launch::Process;

use custom::recording::{self, Summary};

const USAGE: &str = "\
record FILE WRITES [SEED]  generates at least WRITES writes from SEED on, and records the answers of the
                           kube-apiserver in the directory PINTLE_TEST_STOCK
replay FILE [SEED]         replays all seeds or one on the program PINTLE_TEST_APISERVER, by default on the API server
                           of this build; unexpected differences are written to FILE.differences";

/// kube-apiserver delays each create by two seconds while a CRD is new, so several cases run at a time.
const CONCURRENT_CASES: usize = 8;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let numbers: Result<Vec<u64>, _> = arguments.iter().skip(2).map(|text| text.parse()).collect();
    let command = arguments.first().map_or("", String::as_str);
    let numbers = numbers.as_deref();
    let (2.., ("record", Ok([_] | [_, _])) | ("replay", Ok([] | [_]))) = (arguments.len(), (command, numbers)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let file = Path::new(&arguments[1]);
    let numbers = numbers.unwrap_or_default();
    let status = test_machine::status_of(|| {
        let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
        if command == "record" {
            runtime.block_on(record(file, numbers[0], numbers.get(1).copied().unwrap_or(0)));
            return 0;
        }
        i32::from(!runtime.block_on(replay(file, numbers.first().copied())))
    });
    if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn record(file: &Path, writes: u64, first_seed: u64) {
    let directory = env::var_os("PINTLE_TEST_STOCK").expect("PINTLE_TEST_STOCK is the directory of kube-apiserver");
    let program = Program::start(&Path::new(&directory).join("kube-apiserver"), &["--watch-cache=false"]).await;
    let send = async |request| program.send(request).await;
    let mut out = GzEncoder::new(File::create(file).expect("the recording can be written"), Compression::best());
    let written = Cell::new(0);
    let seeds = (first_seed..).take_while(|_| written.get() < writes);
    let mut cases = stream::iter(seeds).map(|seed| writes::case(&send, seed)).buffered(CONCURRENT_CASES);
    while let Some(case) = cases.next().await {
        let count = case.steps.iter().filter(|(step, _)| step.method != "GET" && !step.object.is_empty()).count();
        written.set(written.get() + count as u64);
        let line = serde_json::to_string(&case).expect("a case is JSON");
        writeln!(out, "{line}").expect("the recording can be written");
    }
    out.finish().expect("the recording can be written");
    println!("{} writes recorded", written.get());
}

/// Returns whether all differences are known ones.
async fn replay(file: &Path, seed: Option<u64>) -> bool {
    let summary = if let Some(program) = env::var_os("PINTLE_TEST_APISERVER") {
        let program = Program::start(Path::new(&program), &[]).await;
        replay_on(&async |request| program.send(request).await, file, seed).await
    } else {
        let server = server::Server::start(|_| {}).await;
        replay_on(&async |request| server.send(request).await, file, seed).await
    };
    let lines = summary.unexpected.iter().flat_map(|(kind, all)| {
        all.iter().map(move |difference| format!("{}\n", serde_json::json!({"kind": kind, "difference": difference})))
    });
    fs::write(format!("{}.differences", file.display()), lines.collect::<String>()).expect("the report can be written");
    print!("{summary}");
    summary.unexpected.is_empty() && !summary.writes.is_empty()
}

async fn replay_on(send: &impl AsyncFn(Request<Body>) -> Response<Body>, file: &Path, seed: Option<u64>) -> Summary {
    let mut summary = Summary::default();
    for case in recording::read(file).filter(|case| seed.is_none_or(|seed| seed == case.seed)) {
        summary.replay(send, &case).await;
    }
    summary
}

/// An API server that takes kube-apiserver's flags, and its etcd.
struct Program {
    client: Client,
    _processes: [Process; 2],
}

impl Program {
    async fn start(program: &Path, flags: &[&str]) -> Program {
        const STORE: &str = "http://127.0.0.1:2379";
        let mut etcd = launch::single(&launch::etcd(), Path::new("/run/etcd"), STORE, "http://127.0.0.1:2380");
        etcd.arg("--unsafe-no-fsync");
        let etcd = Process::start(etcd);
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let mut command = Command::new(program);
        for (flag, content) in [
            ("tls-cert-file", own.cert.pem()),
            ("tls-private-key-file", own.signing_key.serialize_pem()),
            ("service-account-key-file", own.signing_key.public_key_pem()),
            ("service-account-signing-key-file", own.signing_key.serialize_pem()),
            ("token-auth-file", "admin,admin,1,system:masters".to_owned()),
        ] {
            fs::write(format!("/run/{flag}"), content).expect("the test machine's tmpfs is writable");
            command.arg(format!("--{flag}=/run/{flag}"));
        }
        command.arg0("kube-apiserver").args(flags).args(["--etcd-servers", STORE, "--authorization-mode=RBAC"]);
        command.args(["--service-account-issuer=https://cluster.example", "--service-cluster-ip-range=10.96.0.0/24"]);
        command.args(["--advertise-address", test_machine::ADDRESS]);
        let process = Process::spawn(command, None).expect("the program exists");
        let trust = Trust { authorities: Some(own.cert.pem().into()), identity: None };
        let client = Client::connect("https://127.0.0.1:6443", &trust, Some(Token::Fixed("admin".to_owned())));
        let client = client.expect("a valid address");
        let ready = async {
            let request = || Request::get("/api/v1/namespaces/default").body(api_client::body("")).expect("a request");
            while !client.send(request()).await.is_ok_and(|response| response.status().is_success()) {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::select! {
            ready = tokio::time::timeout(Duration::from_secs(300), ready) => ready.expect("the API server starts"),
            () = process.ended() => panic!("{}", process.log_tail()),
        }
        Program { client, _processes: [process, etcd] }
    }

    async fn send(&self, request: Request<Body>) -> Response<Body> {
        // kube-apiserver aborts a request whose handler panics.
        self.client.send(request).await.unwrap_or_else(|error| {
            let response = Response::builder().status(recording::NO_RESPONSE);
            response.body(api_client::body(error.to_string())).expect("a valid response")
        })
    }
}
