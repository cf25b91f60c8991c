//! Tests of the calls for keyspaces that need no cluster. The conformance suite has the others.

use std::net::TcpListener;

use crate::testing::TestDatabase;
use crate::{Applied, Client};

#[tokio::test(start_paused = true)]
async fn calls_end_under_a_paused_clock_and_the_test_database_rejects_it() {
    let error = TestDatabase::new(&[]).await.unwrap_err();
    assert!(error.message().contains("paused"), "{error}");

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let builder = Client::builder().endpoint_anywhere(url);
    let client = builder.build().await.unwrap();
    let read = client.get("profiles", "ada").await.unwrap_err();
    let change = client.drop_keyspaces(&["profiles"]).await.unwrap_err();
    assert_eq!([read.applied(), change.applied()], [Applied::No; 2]);
    assert_eq!(change.reason(), "UNREACHABLE");
}
