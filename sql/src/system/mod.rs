mod func;

pub fn install() {
    crate::func::register(func::FUNCTIONS);
}
