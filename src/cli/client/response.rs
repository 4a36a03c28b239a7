//! Reads an agent's response, with or without heartbeat framing.

use bytes::Bytes;
use quorate_api::heartbeat::{Decoder, Frame, HEADER, Head, InvalidFrame, MEDIA_TYPE, VERSION};
use reqwest::header::CONTENT_TYPE;
use reqwest::{RequestBuilder, StatusCode};

use super::connection::Connection;
use crate::cli::client_error::ClientError;

/// The maximum size of a response body. The largest one is a Terraform state.
const BODY_MAX: usize = quorate_core::state::CONTENT_MAX + (1 << 20);

/// A response whose body is not read yet.
pub(super) struct Response<'a> {
    pub(super) status: StatusCode,
    /// Whether an agent without a leader served the response from its local data.
    pub(super) is_stale: bool,
    pub(super) agent: &'a Connection,
    http: reqwest::Response,
    /// The frame decoder, if the response uses heartbeat framing.
    decoder: Option<Decoder>,
}

impl<'a> Response<'a> {
    /// Sends a request with heartbeats enabled and waits for the final status.
    pub(super) async fn receive(agent: &'a Connection, request: RequestBuilder) -> Result<Self, ClientError> {
        let http = agent.send(request.header(HEADER, VERSION)).await.map_err(|error| agent.transport_error(&error))?;
        let mut response = Self::unframed(agent, http);
        let media_type = response.http.headers().get(CONTENT_TYPE);
        if media_type.is_some_and(|it| it.as_bytes().starts_with(MEDIA_TYPE.as_bytes())) {
            response.decoder = Some(Decoder::default());
            let Frame::Head(Head { status, stale }) = response.next_frame().await? else {
                return Err(invalid_frame_error(agent));
            };
            response.status = StatusCode::from_u16(status).map_err(|_| invalid_frame_error(agent))?;
            response.is_stale = stale;
        }
        Ok(response)
    }

    /// Wraps a response that has no heartbeat framing.
    pub(super) fn unframed(agent: &'a Connection, http: reqwest::Response) -> Self {
        let is_stale = http.headers().contains_key("x-quorate-stale");
        Self { status: http.status(), is_stale, agent, http, decoder: None }
    }

    /// Returns the next chunk of the body, or `None` at the end.
    pub(super) async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        match self.next_frame().await? {
            Frame::Data(data) => Ok(Some(data)),
            Frame::End => Ok(None),
            Frame::Head(_) => Err(invalid_frame_error(self.agent)),
        }
    }

    /// Reads the whole body.
    pub(super) async fn body(mut self) -> Result<Vec<u8>, ClientError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if body.len() + chunk.len() > BODY_MAX {
                let reason = format!("the response is larger than {BODY_MAX} bytes");
                return Err(ClientError::InvalidResponse(self.agent.display_address(), reason));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    async fn next_frame(&mut self) -> Result<Frame, ClientError> {
        let Self { agent, http, decoder, .. } = self;
        let mut read = async || http.chunk().await.map_err(|error| agent.transport_error(&error));
        let Some(decoder) = decoder else { return Ok(read().await?.map_or(Frame::End, Frame::Data)) };
        loop {
            if let Some(frame) = decoder.next_frame().map_err(|_| invalid_frame_error(agent))? {
                return Ok(frame);
            }
            let truncated = || ClientError::Unreachable(agent.display_address(), "its response was cut off".to_owned());
            decoder.push(&read().await?.ok_or_else(truncated)?);
        }
    }
}

fn invalid_frame_error(agent: &Connection) -> ClientError {
    ClientError::InvalidResponse(agent.display_address(), InvalidFrame.to_string())
}
