//! Receiver of notifications and of requests for rewards.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;

use serde_json::Value;

/// Starts a webhook that hands on the bodies of its requests.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn webhook(status: u16) -> (String, mpsc::Receiver<Value>) {
    json_server(status, "")
}

/// Starts a server that hands on the bodies of its requests, and answers each with `reply`.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn json_server(status: u16, reply: &'static str) -> (String, mpsc::Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/hook", listener.local_addr().expect("an address"));
    let (sender, bodies) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let (mut request, mut part) = (Vec::new(), [0; 4096]);
            let body = loop {
                let read = stream.read(&mut part).expect("a request");
                request.extend(&part[..read]);
                let text = String::from_utf8_lossy(&request);
                let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
                if let Ok(body) = serde_json::from_str(body) {
                    break body;
                }
            };
            let _ = write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{reply}");
            if sender.send(body).is_err() {
                return;
            }
        }
    });
    (url, bodies)
}
