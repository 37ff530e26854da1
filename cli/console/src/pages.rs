//! The embedded files. `npm run build` in `web/` makes those of `web/dist`.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

const FILES: [(&str, &str, &str); 4] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_str!("../web/src/index.html"),
    ),
    (
        "/icon.svg",
        "image/svg+xml",
        include_str!("../web/src/icon.svg"),
    ),
    ("/style.css", STYLE, include_str!("../web/src/style.css")),
    ("/app.js", SCRIPT, include_str!("../web/dist/app.js")),
];

pub(crate) fn router() -> Router {
    FILES
        .into_iter()
        .fold(Router::new(), |router, (path, kind, text)| {
            router.route(path, get(async move || ([(CONTENT_TYPE, kind)], text)))
        })
}
