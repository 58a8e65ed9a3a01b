//! Shapes in the plane and on the Earth, for the `postgis` extension.
